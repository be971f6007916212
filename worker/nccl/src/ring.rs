//! A ring all-reduce over TCP: each node sends to the next one while it reads from the one before.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use muster_model::all_reduce::Plan;

use crate::error::Error;

pub(crate) const PAYLOAD_BYTES: usize = 8 << 20;

struct Ring {
    from: TcpStream,
    to: TcpStream,
    position: usize,
    size: usize,
}

/// Runs the all-reduce and checks the sums. Returns its duration.
pub(crate) fn all_reduce(listener: TcpListener, plan: &Plan) -> Result<Duration, Error> {
    let ring = Ring::join(listener, plan)?;
    let pattern = |factor: usize| {
        (0..=250_u8).map(|byte| byte.wrapping_mul(factor as u8)).collect::<Vec<_>>()
    };
    let mut data = pattern(ring.position + 1).repeat(PAYLOAD_BYTES / 251);
    // A first, tiny reduction acts as a barrier before timing starts.
    ring.reduce(&mut vec![0; ring.size]).map_err(Error::Ring)?;
    let started = Instant::now();
    ring.reduce(&mut data).map_err(Error::Ring)?;
    let elapsed = started.elapsed();
    let sums = pattern(ring.size * (ring.size + 1) / 2);
    if data.chunks(251).all(|chunk| chunk == sums) { Ok(elapsed) } else { Err(Error::WrongSums) }
}

impl Ring {
    fn join(listener: TcpListener, plan: &Plan) -> Result<Self, Error> {
        let timeout = Duration::from_millis(plan.timeout.0);
        let connect = || -> io::Result<TcpStream> {
            let mut to = TcpStream::connect_timeout(&plan.next, timeout)?;
            to.set_write_timeout(Some(timeout))?;
            to.set_nodelay(true)?;
            to.write_all(plan.token.0.as_bytes())?;
            Ok(to)
        };

        let to = connect().map_err(|source| Error::Connect { address: plan.next.ip(), source })?;
        let (sender, accepted) = mpsc::sync_channel(1);
        let token = plan.token.0.clone().into_bytes();

        // Use one thread per connection, so that an unrelated client that sends nothing cannot
        // block the check. Threads that are still waiting end with the process.
        thread::spawn(move || {
            for mut stream in listener.incoming().take(64).flatten() {
                let sender = sender.clone();
                let token = token.clone();
                thread::spawn(move || {
                    let mut presented = vec![0; token.len()];
                    let read = stream
                        .set_read_timeout(Some(timeout))
                        .and_then(|()| stream.read_exact(&mut presented));
                    if read.is_ok() && presented == token {
                        let _ = sender.try_send(stream);
                    }
                });
            }
        });

        let from = accepted.recv_timeout(timeout).map_err(|_| Error::NoPredecessor)?;
        Ok(Self { from, to, position: plan.position as usize, size: plan.size as usize })
    }

    /// Each chunk goes round the ring once to be summed, and once more to distribute the sum.
    fn reduce(&self, data: &mut [u8]) -> io::Result<()> {
        let size = self.size;
        let length = data.len();
        let chunk = |round: usize| {
            let index = (self.position + 2 * size - round) % size;
            index * length / size..(index + 1) * length / size
        };
        let mut received = Vec::new();
        for round in 0..2 * (size - 1) {
            received.resize(chunk(round + 1).len(), 0);
            thread::scope(|scope| {
                let sent = scope.spawn(|| (&self.to).write_all(&data[chunk(round)]));
                (&self.from).read_exact(&mut received)?;
                sent.join().expect("writing does not panic")
            })?;
            let own = &mut data[chunk(round + 1)];
            if round < size - 1 {
                own.iter_mut()
                    .zip(&received)
                    .for_each(|(own, other)| *own = own.wrapping_add(*other));
            } else {
                own.copy_from_slice(&received);
            }
        }
        Ok(())
    }
}
