//! A TCP relay that delays both directions, as a link to a distant cluster does.
//!
//! Many machines have no netem in their kernel. Unlike netem, the relay hides the delay from TCP,
//! so it shows the windows and round trips of the protocols above it.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(50);

const PIECE_BYTES: usize = 256 << 10;
/// How many pieces may be on their way in each direction.
const MAX_PIECES: usize = 4096;

/// Returns a port whose connections reach `port` after a delay, until the benchmark ends.
pub(crate) fn to_port(port: u16) -> u16 {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    thread::spawn(move || {
        for client in listener.incoming() {
            connect(client.expect("a connection"), port).expect("the server listens");
        }
    });
    address.port()
}

fn connect(client: TcpStream, port: u16) -> io::Result<()> {
    let server = TcpStream::connect(("127.0.0.1", port))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    relay(client.try_clone()?, server.try_clone()?);
    relay(server, client);
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "the delay is the purpose")]
fn relay(mut from: TcpStream, mut to: TcpStream) {
    let (sender, pieces) = mpsc::sync_channel(MAX_PIECES);
    thread::spawn(move || {
        let mut buffer = vec![0; PIECE_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let due = Instant::now() + ROUND_TRIP / 2;
            if sender.send((due, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });

    thread::spawn(move || {
        for (due, piece) in pieces {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&piece).is_err() {
                break;
            }
        }
        // The other side may have closed the connection.
        let _ = to.shutdown(Shutdown::Write);
    });
}
