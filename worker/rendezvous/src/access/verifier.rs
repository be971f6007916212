//! Tells the store of a gang which of its connections come from this replica's account.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl};

use super::messages::{Answer, Finding, Hello, Question};
use super::{Key, OwnerCheck};
use crate::Error;

const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// Keeps the idle connection in the tables of firewalls, and detects a store's lost machine.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// A thread that answers a store's questions. It ends with the store. Once this handle is dropped,
/// it no longer reconnects.
#[derive(Debug)]
pub struct Verifier {
    _keep_running: Sender<()>,
}

impl Verifier {
    /// Connects to the store at `host` and `port` in the background.
    pub fn start(
        host: String,
        port: u16,
        rank: u32,
        key: Key,
        is_own: OwnerCheck,
    ) -> Result<Self, Error> {
        let (keep_running, stopped) = channel();
        let hello = Hello { key, rank };
        let run = move || {
            loop {
                match TcpStream::connect((host.as_str(), port)) {
                    // The store reports the clients for which it gets no answer.
                    Ok(stream) => drop(serve(stream, &hello, &is_own)),
                    // The port was bound before the generation opened, so the store has ended.
                    Err(error) if error.kind() == ErrorKind::ConnectionRefused => return,
                    Err(_) => {}
                }
                if stopped.recv_timeout(RECONNECT_DELAY) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        };

        let thread = thread::Builder::new().name("store-verifier".into());
        thread.spawn(run).map_err(|error| Error::start("its verifier's thread", error))?;
        Ok(Self { _keep_running: keep_running })
    }
}

fn serve(mut stream: TcpStream, hello: &Hello, is_own: &OwnerCheck) -> io::Result<()> {
    stream.set_nodelay(true)?;
    set_socket_keepalive(&stream, true)?;
    set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
    set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
    stream.write_all(&hello.encode())?;

    let route = Route { source: stream.local_addr()?, store: stream.peer_addr()? };
    loop {
        let mut bytes = [0; Question::BYTES];
        stream.read_exact(&mut bytes)?;
        let question = Question::decode(&bytes);
        let finding = match route.check(&question, is_own) {
            Ok(true) => Finding::Own,
            Ok(false) => Finding::Foreign,
            Err(_) => Finding::Failed,
        };
        stream.write_all(&Answer { id: question.id, finding }.encode())?;
    }
}

/// The two ends of the verifier's connection, as its own machine sees them.
struct Route {
    source: SocketAddr,
    store: SocketAddr,
}

impl Route {
    fn check(&self, question: &Question, is_own: &OwnerCheck) -> io::Result<bool> {
        // Ranks take the same route as the verifier, so this also holds behind address translation
        // that keeps ports.
        let client = SocketAddr::new(self.source.ip(), question.client.port());
        if question.is_same_source && is_own(client, self.store)? {
            return Ok(true);
        }

        // A rank may have connected to another address of the store, or from another of its own.
        let is_checked = question.is_same_source && question.store == self.store;
        if is_checked || UdpSocket::bind((question.client.ip(), 0)).is_err() {
            return Ok(false);
        }
        is_own(question.client, question.store)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_translated_address_is_looked_up_as_the_replicas_own() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let route = Route { source: address("10.0.0.2:1"), store: address("203.0.113.1:29500") };
        let rank = address("10.0.0.2:40000");
        let expected_store = route.store;
        let is_own: OwnerCheck =
            Arc::new(move |client, store| Ok(client == rank && store == expected_store));

        let check = |client: &str, is_same_source| {
            let store = address("10.0.0.1:29500");
            let question = Question { id: 0, client: address(client), store, is_same_source };
            route.check(&question, &is_own).unwrap()
        };
        assert!(check("203.0.113.2:40000", true));
        assert!(!check("203.0.113.2:40001", true));
        assert!(!check("203.0.113.3:40000", false));
    }
}
