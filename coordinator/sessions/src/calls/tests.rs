use futures_util::FutureExt as _;
use muster_model::{Attempt, Fence, Generation, JobId, Rank, ReplicaId};

use super::*;

type Session = Arc<Inbox<SessionChanges>>;

/// A table of calls, and the sessions of the nodes 0 and 1.
fn cluster() -> (Arc<AgentCalls>, [Session; 2]) {
    let hub = Arc::new(Hub::default());
    let sessions = [0, 1].map(|node| hub.attach_session(NodeId(node)).0);
    (Arc::new(AgentCalls::new(hub, CancellationToken::new())), sessions)
}

/// The id of the only call that a session was told about.
fn announced(session: &Session) -> u64 {
    match &session.take_now().calls[..] {
        [ToAgent::Call(call)] => call.id,
        [ToAgent::Question(question)] => question.number,
        other => panic!("expected one call: {other:?}"),
    }
}

/// Responds to the announced call with these messages, and leaves the stream open.
fn respond(calls: &AgentCalls, session: &Session, bodies: Vec<call_output::Body>) -> CallInputs {
    let bodies = stream::iter(bodies).chain(stream::pending());
    calls.connect(announced(session), decode(bodies)).unwrap()
}

fn lines() -> Vec<wire::LogLine> {
    vec![wire::LogLine { text: "loss=1".into(), ..wire::LogLine::default() }]
}

fn log() -> call_output::Body {
    call_output::Body::Lines(wire::LogLines { lines: lines() })
}

fn end(error: Option<&str>) -> call_output::Body {
    call_output::Body::End(wire::CallEnd { error: error.map(Into::into) })
}

fn start_reading(calls: &Arc<AgentCalls>, node: Option<NodeId>) -> LogReader {
    let mut reader = calls.read_log(node, wire::LogCall::default());
    assert!(reader.next().now_or_never().is_none(), "no agent has responded");
    reader
}

#[tokio::test]
async fn a_log_comes_from_the_node_that_has_it() {
    let (calls, sessions) = cluster();
    let mut reader = start_reading(&calls, None);
    let _inputs = respond(&calls, &sessions[0], vec![end(Some("no such log"))]);
    let _inputs = respond(&calls, &sessions[1], vec![log(), end(None)]);
    assert_eq!(reader.next().await, Ok(Some(lines())));
    assert_eq!(reader.next().await, Ok(None));
    assert_eq!(calls.download_count(), 0);
}

#[tokio::test]
async fn a_log_that_no_node_has_is_an_error() {
    let (calls, sessions) = cluster();
    let mut reader = start_reading(&calls, None);
    for session in &sessions {
        drop(respond(&calls, session, vec![end(Some("no such log"))]));
    }
    assert_eq!(reader.next().await, Err(CallError::Failed("no such log".into())));
    let mut reader = calls.read_log(Some(NodeId(9)), wire::LogCall::default());
    assert_eq!(reader.next().await, Err(CallError::NotConnected));
}

#[tokio::test]
async fn dropping_a_reader_cancels_its_call() {
    let (calls, [session, _]) = cluster();
    let mut reader = start_reading(&calls, Some(NodeId(0)));
    let mut inputs = respond(&calls, &session, vec![log()]);
    assert_eq!(reader.next().await, Ok(Some(lines())));
    assert!(inputs.next().now_or_never().is_none(), "the call is open");
    drop(reader);
    assert_eq!(inputs.next().await, None);
    assert_eq!(calls.download_count(), 0);
}

#[tokio::test]
async fn the_end_of_a_session_breaks_its_logs_but_not_its_ports() {
    let (calls, [session, other]) = cluster();
    let mut reader = start_reading(&calls, Some(NodeId(0)));
    let _inputs = respond(&calls, &session, vec![log()]);
    let replica = ReplicaLocation {
        node: NodeId(0),
        id: ReplicaId { job: JobId(1), rank: Rank(0) },
        fence: Fence { attempt: Attempt(1), generation: Generation(1) },
    };
    let port = Call::Port { replica, port: 80, inputs: stream::pending().boxed() };
    let mut opening = calls.open(NodeId(0), port).boxed();
    assert!((&mut opening).now_or_never().is_none());
    let mut inputs = respond(&calls, &session, vec![call_output::Body::Data("a".into())]);
    let mut outputs = opening.await.unwrap();

    calls.session_ended(&other);
    assert_eq!(reader.next().await, Ok(Some(lines())));
    calls.session_ended(&session);
    assert_eq!(reader.next().await, Err(CallError::Disconnected));
    assert_eq!(outputs.next().await, Some(Ok(CallOutput::Data("a".into()))));
    assert!(inputs.next().now_or_never().is_none(), "the port is open");
}

#[tokio::test]
async fn a_question_does_not_wait_for_a_session_that_has_ended() {
    let (calls, sessions) = cluster();
    let about = question::About::File("model.pt".into());
    let mut answers = calls.ask_all(about, Duration::from_secs(3600)).boxed();
    assert!((&mut answers).now_or_never().is_none());
    let what = answer::What::HasFile(true);
    calls.accept_answer(wire::Answer { number: announced(&sessions[0]), what: Some(what.clone()) });
    calls.session_ended(&sessions[1]);
    assert_eq!(answers.await, BTreeMap::from([(NodeId(0), what)]));
    assert!(calls.pending.lock().is_empty());
}
