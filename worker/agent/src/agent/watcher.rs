//! Watches the shims on other nodes of this node's gangs, and finds those whose machine is silent.
//! See `docs/adr/0028-watchers.md`.

use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};

use muster_agent_core::Pulse;
use muster_model::{Millis, Uid};
use muster_shim::machine::clock::since_boot;
use muster_shim::protocol;
use muster_shim::watch::{WatchRequest, send_pulse};

/// Limit for watched replicas. Further ones get the slower `--cut-off-after`.
const MAX_WATCHED: usize = 256;
/// Limit for connections that have not sent their request yet.
const MAX_UNIDENTIFIED: usize = 64;
const MAX_REQUEST_BYTES: usize = 1024;
const REQUEST_TIMEOUT: Millis = Millis(5000);
/// A silent replica is reported for this long. By then the leader needs no watcher to give it up.
const MAX_REPORT_DURATION: Millis = Millis(60_000);

#[derive(Debug)]
pub(super) struct Watcher {
    listener: TcpListener,
    pub(super) address: SocketAddr,
    unidentified: Vec<Unidentified>,
    watched: Vec<Watched>,
}

#[derive(Debug)]
struct Unidentified {
    stream: TcpStream,
    accepted: Millis,
}

#[derive(Debug)]
struct Watched {
    stream: TcpStream,
    request: WatchRequest,
    pulse: Pulse,
}

impl Watcher {
    /// Binds the listener. `previous_port` is preferred, because running shims already know it.
    pub(super) fn bind(ip: IpAddr, previous_port: Option<u16>) -> io::Result<Self> {
        let listener = TcpListener::bind((ip, previous_port.unwrap_or(0)))
            .or_else(|_| TcpListener::bind((ip, 0)))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        Ok(Self { listener, address, unidentified: Vec::new(), watched: Vec::new() })
    }

    /// Serves all connections without blocking, and returns the replicas that are silent now. The
    /// listener is not authenticated, so it accepts only requests that name a job of this node by its
    /// uid.
    pub(super) fn poll(&mut self, has_job: impl Fn(&Uid) -> bool) -> Vec<WatchRequest> {
        // Read the clock first: a pulse that arrived before this time is then certain to be read.
        let now = since_boot();
        self.accept(now);
        for Unidentified { stream, accepted } in std::mem::take(&mut self.unidentified) {
            match peek_request(&stream) {
                Some(request) if has_job(&request.job_uid) && self.watched.len() < MAX_WATCHED => {
                    self.watched.push(Watched { stream, request, pulse: Pulse::new(since_boot()) });
                }
                None if now.0 < accepted.0 + REQUEST_TIMEOUT.0 => {
                    self.unidentified.push(Unidentified { stream, accepted });
                }
                _ => {}
            }
        }
        let long_ago = Millis(now.0.saturating_sub(MAX_REPORT_DURATION.0));
        self.watched
            .retain_mut(|watched| watched.exchange().is_ok() && !watched.pulse.is_silent(long_ago));
        let silent = self.watched.iter().filter(|watched| watched.pulse.is_silent(now));
        silent.map(|watched| watched.request.clone()).collect()
    }

    fn accept(&mut self, accepted: Millis) {
        for _ in self.unidentified.len()..MAX_UNIDENTIFIED {
            let Ok((stream, _)) = self.listener.accept() else { return };
            if stream.set_nonblocking(true).is_ok() {
                self.unidentified.push(Unidentified { stream, accepted });
            }
        }
    }
}

impl Watched {
    /// Reads the shim's pulses and sends one. Fails if the connection has ended.
    fn exchange(&mut self) -> io::Result<()> {
        match self.stream.read(&mut [0; MAX_REQUEST_BYTES]) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(_) => self.pulse.record_contact(since_boot()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        send_pulse(&self.stream, &mut self.pulse)
    }
}

/// Returns a connection's request once it has arrived completely.
fn peek_request(stream: &TcpStream) -> Option<WatchRequest> {
    let mut buffer = [0; MAX_REQUEST_BYTES];
    let length = stream.peek(&mut buffer).ok()?;
    let end = buffer[..length].iter().position(|byte| *byte == b'\n')?;
    protocol::read(&buffer[..end])
}
