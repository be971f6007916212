//! Watches the shims on other nodes of this node's gangs, and finds those whose machine is silent.
//! See `docs/development/adr/0028-watchers.md`.

use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};

use muster_agent_core::Pulse;
use muster_model::{Millis, Uid};
use muster_proto::v1 as wire;
use muster_shim::machine::clock::since_boot;
use muster_shim::watch::{WatchRequest, send_pulse};

/// Limit for watched replicas. Further ones get the slower `--cut-off-after`.
const MAX_WATCHED: usize = 256;
/// Limit for connections that have not sent their request yet.
const MAX_UNIDENTIFIED: usize = 64;
const MAX_REQUEST_BYTES: usize = 1024;
const REQUEST_TIMEOUT: Millis = Millis(5000);
/// A silent replica is reported for this long. By then the leader needs no watcher to give it up.
const MAX_REPORT_DURATION: Millis = Millis(60_000);

pub(super) struct Watcher {
    listener: TcpListener,
    pub(super) address: SocketAddr,
    /// The secret that only the coordinator, and the agents and shims of this node's gangs, know.
    key: String,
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
    pub(super) fn bind(ip: IpAddr, previous_port: Option<u16>, key: String) -> io::Result<Self> {
        let listener = TcpListener::bind((ip, previous_port.unwrap_or(0)))
            .or_else(|_| TcpListener::bind((ip, 0)))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        Ok(Self { listener, address, key, unidentified: Vec::new(), watched: Vec::new() })
    }

    /// Returns what the coordinator passes to the shims that this agent watches.
    pub(super) fn announcement(&self) -> wire::WatchAddress {
        wire::WatchAddress { socket: self.address.to_string(), key: self.key.clone() }
    }

    /// Serves all connections without blocking, and returns the replicas that are silent now. Only
    /// signed requests that name a job of this node are accepted.
    pub(super) fn poll(&mut self, has_job: impl Fn(&Uid) -> bool) -> Vec<WatchRequest> {
        // Read the clock first: a pulse that arrived before this time is then certain to be read.
        let now = since_boot();
        self.accept(now);
        for Unidentified { stream, accepted } in std::mem::take(&mut self.unidentified) {
            match peek_line(&stream).map(|line| WatchRequest::verify(&line, &self.key)) {
                Some(Some(request))
                    if has_job(&request.job_uid) && self.watched.len() < MAX_WATCHED =>
                {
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

/// Returns a connection's first line once it has arrived completely.
fn peek_line(stream: &TcpStream) -> Option<Vec<u8>> {
    let mut buffer = [0; MAX_REQUEST_BYTES];
    let length = stream.peek(&mut buffer).ok()?;
    let end = buffer[..length].iter().position(|byte| *byte == b'\n')?;
    Some(buffer[..end].to_vec())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::Ipv4Addr;

    use muster_model::{Fence, JobId, NodeId, Rank, ReplicaId};

    use super::*;

    #[test]
    fn only_requests_signed_with_the_key_are_watched() {
        let mut watcher = Watcher::bind(Ipv4Addr::LOCALHOST.into(), None, "key".into()).unwrap();
        let request = |rank| WatchRequest {
            job_uid: Uid("first".into()),
            node: NodeId(1),
            id: ReplicaId { job: JobId(1), rank: Rank(rank) },
            fence: Fence::default(),
        };
        let signed = String::from_utf8(request(3).sign("key")).unwrap();
        let altered = signed.replace("first", "other").into_bytes();
        let lines = [request(1).sign("guess"), altered, b"{}\n".to_vec(), signed.into_bytes()];
        let _streams = lines.map(|line| {
            let mut stream = TcpStream::connect(watcher.address).unwrap();
            stream.write_all(&line).unwrap();
            stream
        });
        muster_tests::until("every request is read", || {
            watcher.poll(|_| true);
            (watcher.unidentified.is_empty() && !watcher.watched.is_empty()).then_some(())
        });
        let watched: Vec<_> = watcher.watched.iter().map(|watched| &watched.request).collect();
        assert_eq!(watched, [&request(3)]);
    }
}
