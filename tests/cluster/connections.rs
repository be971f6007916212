//! Misbehaving peers: thousands of silent or slow connections, oversized frames, and agents of
//! other versions. They get an error or are disconnected, without affecting other clients.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use muster_proto::v1::agent_message::Body as FromAgent;
use muster_proto::v1::agents_client::AgentsClient;
use muster_proto::v1::change_reply::Outcome;
use muster_proto::v1::change_request::Change;
use muster_proto::v1::coordinator_message::Body as ToAgent;
use muster_proto::v1::muster_client::MusterClient;
use muster_proto::{MAX_MESSAGE_BYTES, SESSION_PROTOCOL, v1 as wire};
use muster_tests::{Instance, Job, Role, resident_bytes, until};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::kubernetes::Clients;

/// The HTTP/2 client connection preface (RFC 9113, section 3.4), with empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

fn channel(instance: &Instance) -> Channel {
    Endpoint::from_shared(instance.server()).expect("an address").connect_lazy()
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
fn frames_and_messages_without_measure_end_only_what_sent_them() {
    let instance = Instance::up();
    let grpc = instance.server().replace("http://", "");
    // The header of a 16 MiB frame without its payload, a frame that is invalid here, and noise.
    let frames: [&[u8]; 3] =
        [b"\xff\xff\xff\0\0\0\0\0\x01", b"\0\0\x01\x05\0\0\0\0\0x", &[0xff; 64]];
    for frame in frames {
        let stream = connect(&grpc, &[PREFACE, frame].concat());
        until("the connection is closed", || is_closed(&stream).then_some(()));
    }
    let stream =
        connect(&instance.http(), &[b"GET / HTTP/1.1\r\nX: ", &[b'x'; 600 << 10][..]].concat());
    until("the endless head is refused", || is_closed(&stream).then_some(()));
    let refused = runtime().block_on(async {
        let manifest = vec![b'x'; MAX_MESSAGE_BYTES + 1];
        let request = wire::ApplyRequest { manifest, ..wire::ApplyRequest::default() };
        MusterClient::new(channel(&instance)).apply(owner_request(&instance, request)).await
    });
    let code = refused.expect_err("it is too large").code();
    assert!(matches!(code, Code::OutOfRange | Code::ResourceExhausted), "{code:?}");
    instance.muster(&["get"]).ok();
}

/// Opens an agent session and returns the coordinator's first message.
fn session(instance: &Instance, hello: wire::Hello) -> Result<Option<ToAgent>, Status> {
    runtime().block_on(async {
        let first = wire::AgentMessage { body: Some(FromAgent::Hello(hello)) };
        // Keep the stream open, as an agent does.
        let messages = tokio_stream::once(first).chain(tokio_stream::pending());
        let request = owner_request(instance, messages);
        let mut session = AgentsClient::new(channel(instance)).session(request).await?.into_inner();
        let first = tokio::time::timeout(Duration::from_secs(60), session.message()).await;
        Ok(first.expect("it answers")?.and_then(|message| message.body))
    })
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_agent_of_an_older_version_is_welcome_and_one_of_another_protocol_is_told_what_to_do() {
    let instance = Instance::up();
    // Only the fields that the first version sent.
    let hello = wire::Hello {
        node_name: "older".into(),
        address: "127.0.0.1".into(),
        version: "0.0.9".into(),
        protocol: SESSION_PROTOCOL,
        capacity: HashMap::from([("cpu".into(), 1000)]).into_iter().collect(),
        instance: b"first".to_vec(),
        ..wire::Hello::default()
    };
    let welcome = session(&instance, hello.clone());
    assert!(matches!(welcome, Ok(Some(ToAgent::Welcome(_)))), "{welcome:?}");
    assert!(instance.muster(&["nodes"]).ok().stdout.contains("older "));
    let newer = wire::Hello { protocol: SESSION_PROTOCOL + 1, node_name: "newer".into(), ..hello };
    let refused = session(&instance, newer).expect_err("nobody would understand it");
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
    assert!(refused.message().contains("install the same minor version on both"), "{refused:?}");
    assert!(!instance.muster(&["nodes"]).ok().stdout.contains("newer "));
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

/// Builds a request with sequence number `number` that labels a node.
fn label_change(number: u64, node: &str, key: &str) -> wire::ChangeRequest {
    let changes = vec![wire::LabelChange { key: key.into(), value: Some("x".into()) }];
    let request = wire::LabelNodeRequest { name: node.into(), changes, ..Default::default() };
    wire::ChangeRequest { number, change: Some(Change::LabelNode(request)) }
}

#[test]
#[ignore = "verify: starts daemons"]
fn changes_on_one_stream_are_judged_one_by_one_and_end_for_whoever_is_not_known_any_more() {
    let instance = Instance::up();
    let nodes = instance.muster(&["nodes", "-o", "json"]).ok().json();
    let node = nodes["items"][0]["metadata"]["name"].as_str().expect("a node").to_owned();
    let token =
        instance.muster(&["token", "create", "--user", "ada", "--grant", "admin"]).ok().stdout;
    // Strip the CA fingerprint, which only the client uses.
    let (token, _) = token.rsplit_once('.').expect("it has parts");
    let ask = async {
        let (changes, requests) = tokio::sync::mpsc::unbounded_channel();
        let mut request = Request::new(UnboundedReceiverStream::new(requests));
        let shown = format!("Bearer {token}").parse().expect("a header");
        request.metadata_mut().insert("authorization", shown);
        let answers = MusterClient::new(channel(&instance)).change(request).await;
        let mut answers = answers.expect("she is known").into_inner();
        let mut refused = async || match answers.message().await.expect("it goes on") {
            Some(wire::ChangeReply { number, outcome: Some(Outcome::Refused(refused)) }) => {
                (number, Some((refused.code, refused.message)))
            }
            other => (other.expect("it goes on").number, None),
        };
        // Send many changes at once, including an invalid one and one of an unknown type.
        for number in 0..200 {
            changes.send(label_change(number, &node, &format!("k{}", number % 10))).expect("open");
        }
        changes.send(label_change(200, &node, "no key")).expect("open");
        changes.send(wire::ChangeRequest { number: 201, change: None }).expect("open");
        let mut seen = BTreeMap::new();
        while seen.len() < 202 {
            seen.extend([refused().await]);
        }
        let refusal = |number| seen[&number].as_ref().map(|(code, text)| (&**code, &**text));
        assert!((0..200).all(|number| refusal(number).is_none()), "{seen:?}");
        assert_eq!(refusal(200).map(|(code, _)| code), Some("M1001"), "{seen:?}");
        assert!(refusal(201).is_some_and(|(_, text)| text.contains("same version")), "{seen:?}");

        instance.muster(&["token", "remove", "user-ada"]).ok();
        changes.send(label_change(202, &node, "late")).expect("open");
        let (number, refusal) = refused().await;
        assert_eq!((number, refusal.map(|(code, _)| code).as_deref()), (202, Some("M1009")));
    };
    runtime().block_on(ask);
    let labels = instance.muster(&["nodes", "-o", "json"]).ok().json();
    let labels = labels["items"][0]["metadata"]["labels"].clone();
    assert!(labels["k9"] == "x" && labels["late"].is_null(), "{labels}");
}
