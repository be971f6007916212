//! The first bytes of a connection.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};

use muster_rendezvous::{Event, Options, Reservation, Server};
use muster_tests::skip;

use crate::client::{Client, PING, TestServer, VALIDATE, localhost};

#[test]
fn the_opening_and_the_first_request_may_come_together() {
    let fixture = TestServer::new();
    let mut client = fixture.connect();
    client.send(&[VALIDATE, PING].concat());
    assert_eq!(client.read(4), PING[1..]);
}

#[test]
fn the_opening_may_come_in_pieces() {
    let fixture = TestServer::new();
    for cut in 1..VALIDATE.len() {
        let mut client = fixture.connect();
        client.send(&VALIDATE[..cut]);
        // There is no way to see that the server has read the piece, but serving a later client
        // implies it.
        fixture.client().expect_replies(b"");
        client.send(&VALIDATE[cut..]);
        client.expect_replies(b"");
    }
}

#[test]
fn a_request_may_come_byte_by_byte() {
    let fixture = TestServer::new();
    let mut client = fixture.connect();
    for byte in [VALIDATE, PING].concat() {
        client.send(&[byte]);
    }
    assert_eq!(client.read(4), PING[1..]);
}

#[test]
fn whatever_is_not_torch_is_closed_at_once_and_told() {
    for first_bytes in [&b"GET / HTTP/1.0\r\n\r\n"[..], b"\x16\x03\x01\x02\x00", b"\0wxyz", PING] {
        let fixture = TestServer::new();
        let mut client = fixture.connect();
        client.send(first_bytes);
        client.end();
        let event = fixture.event();
        assert_eq!(event, Event::NotTorch { peer: localhost(), first_bytes: first_bytes.to_vec() });
        assert!(event.to_string().contains("MASTER_PORT"), "{event}");
        fixture.until("the refusal in the numbers", |stats| stats.refused == 1);
    }
}

#[test]
fn torch_before_2_2_is_served_with_its_own_numbers() {
    let fixture = TestServer::new();
    let mut client = fixture.connect();
    // ADD, in pieces, and GETNUMKEYS.
    for piece in [&b"\x03\x05\0"[..], b"\0\0\0\0\0\0init/\x07\0\0\0\0\0\0\0", b"\x06"] {
        client.send(piece);
    }
    assert_eq!(client.read_word(), 7);
    assert!(client.read_word() > 0, "keys");
}

#[test]
fn a_second_opening_closes() {
    let fixture = TestServer::new();
    let mut client = fixture.client();
    client.send(VALIDATE);
    client.end();
    assert_eq!(fixture.event(), Event::Malformed { peer: localhost() });
}

#[test]
fn newer_operations_close_and_are_told() {
    for opcode in [19, 255] {
        let fixture = TestServer::new();
        let mut client = fixture.client();
        client.expect_replies(b"");
        client.send(&[opcode]);
        client.end();
        assert_eq!(fixture.event(), Event::UnknownOperation { peer: localhost(), opcode });
    }
}

#[test]
fn replies_to_what_came_before_a_mistake_are_sent() {
    let fixture = TestServer::new();
    let mut client = fixture.client();
    client.send(&[PING, &[200]].concat());
    assert_eq!(client.read(4), PING[1..]);
    client.end();
    fixture.client().expect_replies(b"");
}

#[test]
fn clients_that_come_before_the_server_are_served_when_it_starts() {
    let reservation = Reservation::bind(None).expect("a free port");
    let mut early = Client::connect((localhost(), reservation.port()).into());
    early.send(&[VALIDATE, PING].concat());
    let server = Server::start(reservation, Options::default()).expect("a server");
    assert_eq!(early.read(4), PING[1..]);
    assert_eq!(server.stats().accepted, 1);
}

#[test]
fn clients_of_a_reservation_that_is_given_up_are_reset() {
    let reservation =
        Reservation::bind_loopback(std::net::Ipv4Addr::LOCALHOST, None).expect("a free port");
    let mut early = Client::connect((localhost(), reservation.port()).into());
    drop(reservation);
    early.end();
}

#[test]
#[ignore = "verify: needs IPv6"]
fn one_socket_serves_both_families() {
    let reservation = Reservation::bind(None).expect("a free port");
    let port = reservation.port();
    let server = Server::start(reservation, Options::default()).expect("a server");
    let mut addresses = vec![SocketAddr::new(localhost(), port)];
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        addresses.push(SocketAddr::new(Ipv6Addr::LOCALHOST.into(), port));
    } else {
        skip!(Machine, "this machine has no IPv6");
    }
    for address in addresses {
        let mut client = Client::connect(address);
        client.send(VALIDATE);
        client.expect_replies(b"");
    }
    drop(server);
}

#[test]
fn a_port_is_nobody_elses_and_a_taken_one_is_left_alone() {
    let first = Reservation::bind(None).expect("a free port");
    let second = Reservation::bind(Some(first.port())).expect("another port");
    assert_ne!(first.port(), second.port());
    let port = first.port();
    drop(first);
    assert_eq!(Reservation::bind(Some(port)).expect("a free port").port(), port);
}
