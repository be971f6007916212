//! The registration of nodes, and watches and changes of them.

use std::collections::BTreeMap;

use muster_client::api::change_reply::Outcome;
use muster_client::api::change_request::Change;
use muster_client::api::watch_event::Type;
use muster_client::{SESSION_PROTOCOL, api};
use muster_model::ErrorCode;
use muster_model::Release;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Code;

use crate::fixture::{Server, User, hello};

#[test]
fn an_agent_of_the_previous_release_is_welcome_and_an_older_or_foreign_one_is_refused() {
    let server = Server::start();
    let previous = api::Hello { version: format!("{}.0", Release::PREVIOUS), ..hello("previous") };
    assert!(server.open_session(previous).is_ok());
    assert!(server.owner.object("node", "previous").is_some());

    let version = format!("0.{}.0", Release::PREVIOUS.minor - 1);
    let refused = server.open_session(api::Hello { version, ..hello("older") }).err().unwrap();
    assert_eq!(refused.metadata().get("muster-code").unwrap(), "M2013");
    assert!(refused.message().contains(&format!("to {} first", Release::PREVIOUS)), "{refused:?}");
    assert_eq!(server.owner.object("node", "older"), None);

    let newer = api::Hello { protocol: SESSION_PROTOCOL + 1, ..hello("newer") };
    let refused = server.open_session(newer).err().expect("nobody would understand it");
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
    // The refusal has no code of its own, so only its text says what to do.
    assert!(refused.message().contains("same minor version"), "{refused:?}");
    assert_eq!(server.owner.object("node", "newer"), None);
}

/// Returns the names of the nodes that a new watch sends before `Synced`.
fn initial_names(user: &User, name: &str) -> Vec<String> {
    let request =
        api::WatchRequest { kind: "nodes".into(), name: name.into(), ..Default::default() };
    let mut events = user.wait(user.client.watch(request)).expect("the watch opens");
    let mut names = Vec::new();
    loop {
        let event = user.wait(events.next()).expect("no error").expect("the stream goes on");
        if event.r#type() == Type::Synced {
            return names;
        }
        names.push(event.object.expect("an object").r#ref.expect("a reference").name);
    }
}

#[test]
fn a_watch_of_nodes_sends_only_the_node_that_it_names() {
    let server = Server::start();
    let _node = server.node("first");
    assert_eq!(initial_names(&server.owner, ""), ["first"]);
    assert_eq!(initial_names(&server.owner, "first"), ["first"]);
    assert_eq!(initial_names(&server.owner, "unknown"), Vec::<String>::new());
}

/// Builds a request with the sequence number `number` that labels the node `first`.
fn label_change(number: u64, key: &str) -> api::ChangeRequest {
    let changes = vec![api::LabelChange { key: key.into(), value: Some("x".into()) }];
    let request = api::LabelNodeRequest { name: "first".into(), changes, ..Default::default() };
    api::ChangeRequest { number, change: Some(Change::LabelNode(request)) }
}

#[test]
fn changes_on_one_stream_are_judged_one_by_one_and_end_with_the_callers_token() {
    let server = Server::start();
    let _node = server.node("first");
    let ada = server.user("ada", &["admin"]);
    let (changes, requests) = tokio::sync::mpsc::unbounded_channel();
    let request = ada.authorize(UnboundedReceiverStream::new(requests));
    let mut client = api::muster_client::MusterClient::new(ada.channel());
    let mut replies = ada.wait(client.change(request)).expect("she is known").into_inner();
    let mut next_refusal = || {
        let reply = ada.wait(replies.message()).expect("no error").expect("the stream goes on");
        match reply.outcome {
            Some(Outcome::Refused(refused)) => (reply.number, Some(refused)),
            _ => (reply.number, None),
        }
    };

    // Send many changes at once, including an invalid one and one of an unknown type.
    for number in 0..200 {
        changes.send(label_change(number, &format!("k{}", number % 10))).unwrap();
    }
    changes.send(label_change(200, "no key")).unwrap();
    changes.send(api::ChangeRequest { number: 201, change: None }).unwrap();
    let refusals: BTreeMap<_, _> = (0..202).map(|_| next_refusal()).collect();
    assert!((0..200).all(|number| refusals[&number].is_none()), "{refusals:?}");
    let invalid = refusals[&200].as_ref().expect("the key is invalid");
    assert_eq!(ErrorCode::parse(&invalid.code), Some(ErrorCode::INVALID_MANIFEST));
    let unknown = refusals[&201].as_ref().expect("the type is unknown");
    assert!(unknown.message.contains("same version"), "{unknown:?}");

    server.owner.wait(server.owner.client.remove_token("user-ada")).unwrap();
    changes.send(label_change(202, "late")).unwrap();
    let (number, refusal) = next_refusal();
    let code = refusal.and_then(|refusal| ErrorCode::parse(&refusal.code));
    assert_eq!((number, code), (202, Some(ErrorCode::UNAUTHENTICATED)));
    let labels = &server.owner.object("node", "first").unwrap()["metadata"]["labels"];
    assert!(labels["k9"] == "x" && labels["late"].is_null(), "{labels}");
}
