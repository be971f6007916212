//! Real connections over loopback: which are accepted, which are refused, and whether one can delay
//! another.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use muster_trust::{
    Authority, Dialer, Fingerprint, Identity, Incoming, KeyAndRequest, Listener, ListenerLimits,
    Subject,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::transport::server::Connected;

const HOUR: Duration = Duration::from_secs(3600);

fn authority(cluster: &str) -> Authority {
    Authority::create(cluster, SystemTime::now()).unwrap()
}

fn identity(authority: &Authority, subject: &Subject) -> Identity {
    identity_at(authority, subject, SystemTime::now())
}

fn identity_at(authority: &Authority, subject: &Subject, from: SystemTime) -> Identity {
    let key = KeyAndRequest::new().unwrap();
    let signed = authority.issue(key.request(), subject, from, HOUR).unwrap();
    key.to_identity(&signed, authority.certificate(), authority.cluster()).unwrap()
}

fn member() -> Subject {
    Subject::Member { id: 1 }
}

fn agent() -> Subject {
    Subject::Agent { node: "n1".into(), agent: "a1".into() }
}

/// An open listener.
struct OpenListener {
    incoming: Incoming,
    _driven: JoinSet<std::convert::Infallible>,
}

impl std::ops::Deref for OpenListener {
    type Target = Incoming;
    fn deref(&self) -> &Incoming {
        &self.incoming
    }
}

impl std::ops::DerefMut for OpenListener {
    fn deref_mut(&mut self) -> &mut Incoming {
        &mut self.incoming
    }
}

async fn open(identity: Option<&Identity>, limits: ListenerLimits) -> (SocketAddr, OpenListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let listener = match identity {
        Some(identity) => Listener::tls(listener, identity, limits),
        None => Listener::plain(listener, limits),
    };
    let (incoming, driven) = listener.open();
    let mut set = JoinSet::new();
    set.spawn(driven);
    (address, OpenListener { incoming, _driven: set })
}

/// Connects as gRPC does; an error says why it was refused.
async fn dial(dialer: &Dialer, address: SocketAddr) -> Result<Channel, String> {
    dial_for(Duration::from_millis(300), dialer, address).await
}

/// Waits until a connection is refused, and returns the reason.
async fn refusal(dialer: &Dialer, address: SocketAddr) -> String {
    dial_for(Duration::from_secs(20), dialer, address).await.expect_err("it is refused")
}

/// Connects. A connection that is not refused in time counts as accepted.
async fn dial_for(
    timeout: Duration,
    dialer: &Dialer,
    address: SocketAddr,
) -> Result<Channel, String> {
    let endpoint = dialer.endpoint(&address.to_string()).unwrap();
    let mut channel = dialer.channel(&endpoint.connect_timeout(Duration::from_secs(5)));
    let ready = std::future::poll_fn(|context| {
        tower_service::Service::<http::Request<tonic::body::Body>>::poll_ready(
            &mut channel,
            context,
        )
    });

    let root_cause = |error: tonic::transport::Error| {
        let mut deepest: &dyn std::error::Error = &error;
        while let Some(source) = deepest.source() {
            deepest = source;
        }
        deepest.to_string()
    };

    match ready.await {
        // A lazy channel is always ready, and reports errors on the first request.
        Ok(()) => {
            let request = http::Request::new(tonic::body::Body::empty());
            let call = tower_service::Service::call(&mut channel, request);
            match tokio::time::timeout(timeout, call).await {
                Ok(Err(error)) => Err(root_cause(error)),
                _ => Ok(channel),
            }
        }
        Err(error) => Err(root_cause(error)),
    }
}

#[tokio::test]
async fn both_sides_are_authenticated() {
    let authority = authority("c");
    let (address, mut incoming) =
        open(Some(&identity(&authority, &member())), ListenerLimits::grpc()).await;
    for (dialer, subject) in [
        (Dialer::with_identity(&identity(&authority, &agent())), Some(agent())),
        (Dialer::trusting(authority.certificate()), None),
        (Dialer::pinning(authority.certificate().fingerprint()), None),
    ] {
        let _channel = dial(&dialer, address).await.unwrap();
        let connection = incoming.next().await.unwrap();
        assert_eq!((connection.connect_info().subject, connection.peer().is_tls), (subject, true));
    }
}

#[tokio::test]
async fn agents_serve_agents_and_members_cannot_act_as_one() {
    let authority = authority("c");
    let own = identity(&authority, &agent());
    let to_agents = Dialer::with_identity(&own).to_agents();
    let (address, mut incoming) = open(Some(&own), ListenerLimits::grpc()).await;
    let _channel = dial(&to_agents, address).await.unwrap();
    assert_eq!(incoming.next().await.unwrap().connect_info().subject, Some(agent()));
    let (of_member, _open) =
        open(Some(&identity(&authority, &member())), ListenerLimits::grpc()).await;
    refusal(&to_agents, of_member).await;
}

#[tokio::test]
async fn other_clusters_and_impostors_are_refused_by_both_sides() {
    let ours = authority("c");
    let theirs = authority("c");
    let (address, incoming) = open(Some(&identity(&ours, &member())), ListenerLimits::grpc()).await;
    let refused = |dialer: Dialer| async move { refusal(&dialer, address).await };
    let other = refused(Dialer::with_identity(&identity(&theirs, &agent()))).await;
    assert!(other.contains("another cluster"), "{other}");

    let pinned = refused(Dialer::pinning(Fingerprint::of(b"x"))).await;
    assert!(pinned.contains("another cluster"), "{pinned}");
    // An agent's certificate does not make it a coordinator.
    let (impostor, _open) = open(Some(&identity(&ours, &agent())), ListenerLimits::grpc()).await;
    let reason = refusal(&Dialer::trusting(ours.certificate()), impostor).await;
    assert!(reason.contains("not a member"), "{reason}");

    // An expired certificate, on either side.
    let past = SystemTime::now() - HOUR * 3;
    let (expired, _also) =
        open(Some(&identity_at(&ours, &member(), past)), ListenerLimits::grpc()).await;
    let reason = refusal(&Dialer::trusting(ours.certificate()), expired).await;
    assert!(reason.contains("expired"), "{reason}");

    let late = Dialer::with_identity(&identity_at(&ours, &agent(), past));
    let reason = refusal(&late, address).await;
    assert!(reason.contains("expired"), "{reason}");

    // No TLS at all, from either side.
    let (plain, OpenListener { incoming: unserved, _driven }) =
        open(None, ListenerLimits::grpc()).await;
    drop(unserved);
    let reason = refusal(&Dialer::trusting(ours.certificate()), plain).await;
    assert!(reason.contains("does not use TLS"), "{reason}");
    let counts = incoming.counts();
    assert!(counts.failed() >= 2, "{counts:?}");
}

#[tokio::test]
async fn a_certificate_for_another_cluster_is_refused_even_with_the_same_authority() {
    let ours = authority("c");
    let text = (ours.certificate().pem(), ours.key_pem().to_owned());
    let theirs = Authority::from_pem("d", &text.0, &text.1).unwrap();
    let (address, incoming) = open(Some(&identity(&ours, &member())), ListenerLimits::grpc()).await;
    let other_client = Dialer::with_identity(&identity(&theirs, &agent()));
    refusal(&other_client, address).await;
    assert_eq!(incoming.counts().failed(), 1);
}

#[test]
fn a_certificate_that_is_not_valid_yet_is_due_for_renewal() {
    let now = SystemTime::now();
    let early = identity_at(&authority("c"), &member(), now + HOUR * 2);
    assert_eq!(early.renews_in(now), Duration::ZERO);
    assert!(early.renews_in(now + HOUR * 2) > Duration::ZERO);
}

#[tokio::test]
async fn a_renewed_certificate_is_used_for_new_connections_and_open_ones_continue() {
    let authority = authority("c");
    let soon = identity_at(&authority, &member(), SystemTime::now() - HOUR * 2);
    assert_eq!(soon.renews_in(SystemTime::now()), Duration::ZERO);
    let (address, mut incoming) = open(Some(&soon), ListenerLimits::grpc()).await;
    let dialer = Dialer::with_identity(&identity(&authority, &agent()));
    refusal(&dialer, address).await;
    let new = identity(&authority, &member());
    soon.replace(&new).unwrap();
    assert_eq!(soon.expires(), new.expires());
    let _first = dial(&dialer, address).await.unwrap();
    let mut connection = incoming.next().await.unwrap();
    soon.replace(&identity(&authority, &member())).unwrap();
    let mut preface = [0; 24];
    connection.read_exact(&mut preface).await.unwrap();
    assert!(preface.starts_with(b"PRI * HTTP/2.0"));
    let other = identity(&authority, &Subject::Member { id: 2 });
    assert!(soon.replace(&other).is_err(), "a certificate of another member");
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("identity.pem");
    soon.store(&path).unwrap();
    assert_eq!(Identity::load(&path).unwrap().unwrap().subject(), &member());
}

#[tokio::test]
async fn silent_connections_delay_nobody_and_are_closed() {
    // Both ends of 1,000 connections are in this process, and the usual soft limit is 1,024 files.
    muster_service::raise_open_files();
    let authority = authority("c");
    let limits = ListenerLimits {
        pending: 2_000,
        anonymous: 1,
        timeout: Duration::from_secs(4),
        ..ListenerLimits::grpc()
    };

    let (address, mut incoming) = open(Some(&identity(&authority, &member())), limits).await;
    let mut silent = Vec::new();
    for _ in 0..1_000 {
        silent.push(TcpStream::connect(address).await.unwrap());
    }

    let _agent =
        dial(&Dialer::with_identity(&identity(&authority, &agent())), address).await.unwrap();
    let authenticated = incoming.next().await.unwrap();

    // The limit allows one anonymous client; clients with a certificate are still accepted.
    let trusting = Dialer::trusting(authority.certificate());
    let _stranger = dial(&trusting, address).await.unwrap();
    let other_client = incoming.next().await.unwrap();
    refusal(&trusting, address).await;
    assert_eq!(incoming.counts().over_limit(), 1);

    let _second =
        dial(&Dialer::with_identity(&identity(&authority, &agent())), address).await.unwrap();
    drop((authenticated, other_client));

    // Silent connections are closed.
    let mut byte = [0];
    for mut stream in silent {
        assert_eq!(stream.read(&mut byte).await.unwrap_or(0), 0);
    }

    assert_eq!(incoming.counts().timed_out(), 1_000);
}

#[tokio::test]
async fn a_listener_without_tls_waits_for_the_first_bytes_too() {
    let limits = ListenerLimits {
        timeout: Duration::from_millis(200),
        pending: 1,
        ..ListenerLimits::grpc()
    };
    let (address, mut incoming) = open(None, limits).await;
    let mut slow = TcpStream::connect(address).await.unwrap();
    slow.write_all(b"PRI * HT").await.unwrap();
    let mut byte = [0];
    assert_eq!(slow.read(&mut byte).await.unwrap_or(0), 0, "closed");
    let _channel = dial(&Dialer::plain(), address).await.unwrap();
    assert_eq!(incoming.next().await.unwrap().peer().subject, None);
}

#[tokio::test]
async fn a_burst_of_connections_waits_in_the_backlog() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    // The future is not polled, so nothing is accepted.
    let (_incoming, _accepting) = Listener::plain(socket, ListenerLimits::grpc()).open();
    let mut connections = Vec::new();
    for _ in 0..512 {
        let connected = tokio::time::timeout(Duration::from_secs(10), TcpStream::connect(address));
        connections.push(connected.await.expect("the backlog has room").unwrap());
    }
}

#[tokio::test]
async fn connections_that_wait_for_a_busy_server_are_not_pending() {
    const CLIENTS: u64 = 200;
    let limits = ListenerLimits { pending: 1, ..ListenerLimits::http() };
    // The server takes no connection until all clients have connected.
    let (address, mut incoming) = open(None, limits).await;
    let counts = incoming.counts();
    let mut clients = Vec::new();
    for connected in 1..=CLIENTS {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"G").await.unwrap();
        while counts.accepted() < connected {
            assert_eq!((counts.over_limit(), counts.timed_out()), (0, 0), "client {connected}");
            tokio::task::yield_now().await;
        }
        clients.push(client);
    }
    for client in clients {
        assert_eq!(incoming.next().await.unwrap().peer().address, client.local_addr().unwrap());
    }
}
