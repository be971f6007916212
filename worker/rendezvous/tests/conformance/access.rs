//! A store that is restricted to its gang. The addresses 127.0.0.x stand for other machines.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use muster_rendezvous::{Access, Event, Key, Options, OwnerCheck, Refusal, Verifier};
use parking_lot::Mutex;
use rustix::net::{AddressFamily, SocketType, bind, connect, getsockname, socket};

use crate::client::TestServer;

const KEY: Key = [7; 32];
const NEVER: Duration = Duration::from_secs(3600);
const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The sockets of a replica's account.
#[derive(Clone, Default)]
struct Account(Arc<Mutex<BTreeSet<SocketAddr>>>);

impl Account {
    fn check(&self) -> OwnerCheck {
        let sockets = Arc::clone(&self.0);
        Arc::new(move |client, _| Ok(sockets.lock().contains(&client)))
    }

    fn verify(&self, store: &TestServer, key: Key) -> Verifier {
        Verifier::start(LOCALHOST.to_string(), store.server.port(), 1, key, self.check()).unwrap()
    }

    /// Connects from 127.0.0.`host`, and sends torch's handshake with a ping.
    fn ping(&self, store: &TestServer, host: u8) -> TcpStream {
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        bind(&socket, &SocketAddr::from(([127, 0, 0, host], 0))).unwrap();
        self.0.lock().insert(getsockname(&socket).unwrap().try_into().unwrap());
        connect(&socket, &store.address()).unwrap();

        let mut stream = TcpStream::from(socket);
        stream.write_all(&[0x00, 0xce, 0xf7, 0x85, 0x3c, 0x0d, 1, 2, 3, 4]).unwrap();
        stream
    }
}

fn access(account: &Account, verifiers: usize, timeout: Duration) -> Access {
    Access { key: KEY, verifiers, is_own: account.check(), timeout }
}

fn start(access: Access) -> TestServer {
    TestServer::with(Options { access: Some(access), ..Options::default() })
}

fn is_served(mut stream: TcpStream) -> bool {
    stream.read_exact(&mut [0; 4]).is_ok()
}

#[test]
fn only_the_stores_own_account_is_served_on_its_machine() {
    let own = Account::default();
    let store = start(access(&own, 0, NEVER));

    assert!(is_served(own.ping(&store, 1)));
    assert!(!is_served(Account::default().ping(&store, 1)));
    assert_eq!(store.event(), Event::Refused { peer: LOCALHOST, cause: Refusal::OtherAccount });
    store.until("both are counted", |stats| stats.accepted == 1 && stats.refused == 1);
}

#[test]
fn another_replica_confirms_its_clients_from_any_of_its_addresses() {
    let store = start(access(&Account::default(), 1, NEVER));
    let replica = Account::default();
    let early = replica.ping(&store, 1);
    let early_stranger = Account::default().ping(&store, 1);
    let _verifier = replica.verify(&store, KEY);

    assert!(is_served(early));
    assert!(!is_served(early_stranger));
    assert!(is_served(replica.ping(&store, 1)));
    assert!(is_served(replica.ping(&store, 2)));
    assert!(!is_served(Account::default().ping(&store, 2)));
}

#[test]
fn a_verifier_without_the_key_confirms_nobody() {
    let store = start(access(&Account::default(), 1, Duration::from_millis(50)));
    let stranger = Account::default();
    let _verifier = stranger.verify(&store, [8; 32]);
    assert_eq!(store.event(), Event::Refused { peer: LOCALHOST, cause: Refusal::WrongKey });

    assert!(!is_served(stranger.ping(&store, 1)));
    assert_eq!(store.event(), Event::Refused { peer: LOCALHOST, cause: Refusal::NoAnswer });
}
