//! Misbehaving peers: thousands of silent or slow connections, and agents that disappear. They are
//! disconnected, without affecting other clients.

use std::collections::HashMap;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use muster_proto::v1::agent_message::Body as FromAgent;
use muster_proto::v1::agents_client::AgentsClient;
use muster_proto::{SESSION_PROTOCOL, v1 as wire};
use muster_tests::{Instance, Job, Role, resident_bytes, until};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use tokio_stream::StreamExt as _;
use tonic::Request;
use tonic::transport::Endpoint;

use crate::kubernetes::Clients;

/// The HTTP/2 client connection preface (RFC 9113, section 3.4), with empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Builds a request that is authenticated with the owner's token.
fn owner_request<T>(instance: &Instance, message: T) -> Request<T> {
    let token = fs::read_to_string(instance.data().join("token")).expect("it exists");
    let mut request = Request::new(message);
    let shown = format!("Bearer {}", token.trim()).parse().expect("a header");
    request.metadata_mut().insert("authorization", shown);
    request
}

fn connect(address: &str, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("somebody listens");
    stream.write_all(bytes).expect("the first words fit into the buffer");
    stream.set_nonblocking(true).expect("it is a socket");
    stream
}

/// Returns whether the peer has closed the connection, discarding any data it sent.
fn is_closed(mut stream: &TcpStream) -> bool {
    let mut buffer = [0; 4096];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() != ErrorKind::WouldBlock,
        }
    }
}

#[test]
#[ignore = "long: waits for the timeouts of connections"]
fn thousands_of_silent_and_slow_connections_are_closed_and_harm_nobody() {
    const CONNECTIONS_PER_KIND: usize = 900;
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("it is allowed");
    let mut instance = Instance::up();
    let grpc = instance.server().replace("http://", "");
    let http = instance.http();
    let pid = instance.daemon(Role::Up).pid();
    let before = resident_bytes(pid);
    let many = |address: &str, bytes: &[u8]| -> Vec<TcpStream> {
        (0..CONNECTIONS_PER_KIND).map(|_| connect(address, bytes)).collect()
    };

    let counted = |name: &str| -> usize {
        let metrics = instance.get_http("/metrics").expect("it answers");
        let line = metrics.lines().find_map(|line| line.strip_prefix(name));
        line.map_or(0, |count| count.trim().parse().expect("a number"))
    };

    // Open the slow connections first, because silent ones displace others.
    let slow = [many(&http, b"GET /metrics HTTP/1.1\r\nX-Slow: "), many(&grpc, PREFACE)];
    until("they are let in", || {
        let accepted = |door| counted(&format!("muster_door_accepted_total{{door=\"{door}\"}}"));
        (accepted("http") >= CONNECTIONS_PER_KIND && accepted("grpc") >= CONNECTIONS_PER_KIND)
            .then_some(())
    });

    let silent = [many(&http, b""), many(&grpc, b"PRI")];
    let job = Job::shell("meanwhile", 0, "true").write(instance.data());
    instance.muster(&["run", &job.to_string_lossy()]).ok();
    assert_eq!(instance.get_http("/readyz").as_deref(), Some("ok\n"));

    let grown = resident_bytes(pid).saturating_sub(before) >> 10;
    assert!(grown < 128 << 10, "{grown} KiB for {} connections", 4 * CONNECTIONS_PER_KIND);
    for (what, streams) in [("silent", &silent[0]), ("silent", &silent[1]), ("slow", &slow[0])] {
        until(&format!("the {what} ones are closed"), || {
            streams.iter().all(is_closed).then_some(())
        });
    }

    for door in ["http", "grpc"] {
        let name = format!("muster_door_refused_total{{door=\"{door}\",reason=\"silent\"}}");
        let count = counted(&name);
        assert!(count >= CONNECTIONS_PER_KIND, "{count} at {door}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_agent_that_is_gone_before_it_is_answered_leaves_no_node_that_counts_as_ready() {
    let mut instance = Instance::up();
    let shown = |instance: &Instance, name: &str| {
        let nodes = instance.muster(&["nodes"]).ok().stdout;
        nodes.lines().find(|line| line.starts_with(&format!("{name} "))).map(str::to_owned)
    };
    let mut names = (0..).map(|number| format!("gone-{number}"));

    let mut unanswered = Vec::new();
    let gone = until("a first word arrives without an answer", || {
        let name = names.next()?;
        let hello = wire::Hello {
            node_name: name.clone(),
            address: "127.0.0.1".into(),
            version: env!("CARGO_PKG_VERSION").into(),
            protocol: SESSION_PROTOCOL,
            capacity: HashMap::from([("cpu".into(), 1000)]).into_iter().collect(),
            ..wire::Hello::default()
        };

        let was_answered = runtime().block_on(async {
            let endpoint = Endpoint::from_shared(instance.server()).expect("an address");
            let channel = endpoint.connect().await.expect("it listens");
            // When the coordinator resumes, it sees the hello and the closed connection at once.
            instance.daemon(Role::Up).signal(Signal::STOP);
            let first = wire::AgentMessage { body: Some(FromAgent::Hello(hello)) };
            let messages = tokio_stream::once(first).chain(tokio_stream::pending());
            let request = owner_request(&instance, messages);
            let mut agent = AgentsClient::new(channel);
            tokio::time::timeout(Duration::from_millis(200), agent.session(request)).await.is_ok()
        });

        instance.daemon(Role::Up).signal(Signal::CONT);
        // Some coordinator threads may have run briefly after the signal.
        unanswered.extend((!was_answered).then_some(name));
        unanswered.iter().find(|name| shown(&instance, name).is_some()).cloned()
    });

    until("its lease ends", || shown(&instance, &gone).filter(|line| line.contains("Unreachable")));
}

#[test]
#[ignore = "long: a quarter of a gigabyte of changes"]
fn watchers_that_do_not_read_are_told_to_begin_anew_and_cost_little_memory() {
    let Some(mut clients) = Clients::of(Instance::up()) else { return };
    clients.python("slow");
    let used = resident_bytes(clients.instance.daemon(Role::Up).pid()) >> 20;
    assert!(used < 1500, "{used} MiB");
}
