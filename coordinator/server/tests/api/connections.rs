//! Peers that send too much, and many connections at once.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use http::Method;
use muster_client::api;
use muster_proto::MAX_MESSAGE_BYTES;
use muster_tests::until;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tonic::Code;

use crate::fixture::{CONFIG_MAPS, Server, config_map};

/// The HTTP/2 client connection preface (RFC 9113, section 3.4), with empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

#[track_caller]
fn assert_closes(address: SocketAddr, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).expect("the coordinator listens");
    stream.write_all(bytes).expect("the bytes fit into the buffer");
    stream.set_nonblocking(true).expect("it is a socket");
    until("the connection is closed", || match stream.read(&mut [0; 4096]) {
        Ok(length) => (length == 0).then_some(()),
        Err(error) => (error.kind() != ErrorKind::WouldBlock).then_some(()),
    });
}

#[test]
fn oversized_frames_and_messages_end_only_their_own_connection() {
    let server = Server::start();
    // The header of a 16 MiB frame without its payload, a frame that is invalid here, and noise.
    let frames: [&[u8]; 3] =
        [b"\xff\xff\xff\0\0\0\0\0\x01", b"\0\0\x01\x05\0\0\0\0\0x", &[0xff; 64]];
    for frame in frames {
        assert_closes(server.addresses.grpc, &[PREFACE, frame].concat());
    }
    let endless_head = [&b"GET / HTTP/1.1\r\nX: "[..], &vec![b'x'; 600 << 10]].concat();
    assert_closes(server.addresses.http, &endless_head);

    let owner = &server.owner;
    let manifest = vec![b'x'; MAX_MESSAGE_BYTES + 1];
    let request = owner.authorize(api::ApplyRequest { manifest, ..Default::default() });
    let mut client = api::muster_client::MusterClient::new(owner.channel());
    let code = owner.wait(client.apply(request)).expect_err("it is too large").code();
    assert!(matches!(code, Code::OutOfRange | Code::ResourceExhausted), "{code:?}");
    assert_eq!(owner.object("job", "any"), None);
}

#[test]
#[ignore = "verify: opens a thousand connections"]
fn a_thousand_watches_all_receive_a_change() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("it is allowed");
    let server = Server::start();
    let owner = &server.owner;
    let open = |_| {
        let request = owner.request(Method::GET, &format!("{CONFIG_MAPS}?watch=1"));
        let watch = owner.wait(async { request.send().await }).expect("the watch opens");
        assert_eq!(watch.status(), 200);
        watch
    };
    let watches: Vec<_> = (0..1000).map(open).collect();

    owner.post(CONFIG_MAPS, &config_map("told", &json!({}))).ok();
    for mut watch in watches {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            line.extend(owner.wait(watch.chunk()).unwrap().expect("the watch goes on"));
        }
        let event: serde_json::Value = serde_json::from_slice(&line).expect("an event");
        assert_eq!(event["type"], "ADDED");
    }
}
