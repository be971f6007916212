//! A minimal agent: a runtime that takes calls on standard input and reports on standard output.

use std::io::Write as _;
use std::process::ExitCode;

use muster_agent::runtime::{EventKind, Observation, ProcessRuntime, Runtime};
use muster_service::Supervisor;

use crate::remote::{AgentMessage, Call, Options, ReplicaState};

fn to_state(state: &Observation) -> ReplicaState {
    match state {
        Observation::Ready { .. } => ReplicaState::Ready,
        Observation::Running => ReplicaState::Running,
        Observation::Exited(exit) => ReplicaState::Exited(exit.clone()),
    }
}

fn emit(message: &AgentMessage) {
    let line = serde_json::to_string(message).expect("messages are plain data");
    let mut out = std::io::stdout().lock();
    // If the test has exited, this process will exit too.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// The entry point of the minimal agent.
pub(crate) fn serve(options: &str) -> ExitCode {
    let options: Options = serde_json::from_str(options).expect("the test writes the options");
    let tokio = tokio::runtime::Runtime::new().expect("a tokio runtime can be made");
    tokio.block_on(agent(&options));
    ExitCode::SUCCESS
}

async fn agent(options: &Options) {
    let supervisor = Supervisor::new();
    let tasks = supervisor.tasks().clone();
    let opened = ProcessRuntime::open(options.config(), options.images(), tasks)
        .await
        .expect("the data directory is usable");
    for adopted in &opened.adopted {
        let state = adopted.state.as_ref().map_or(ReplicaState::Preparing, to_state);
        emit(&AgentMessage::Adopted(adopted.spec.id, adopted.spec.fence, state));
    }
    emit(&AgentMessage::Open);
    let runtime = opened.runtime;
    let mut events = opened.events;
    let mut calls = calls();
    loop {
        tokio::select! {
            event = events.next() => {
                let event = event.expect("the runtime is alive");
                if let EventKind::State(state) = event.kind {
                    emit(&AgentMessage::State(event.id, event.fence, to_state(&state)));
                }
            }
            call = calls.recv() => match call {
                Some(line) => perform(&runtime, &line),
                None => return,
            },
        }
    }
}

/// The lines of standard input.
fn calls() -> tokio::sync::mpsc::Receiver<String> {
    let (sender, receiver) = tokio::sync::mpsc::channel(64);
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    receiver
}

fn perform(runtime: &ProcessRuntime, line: &str) {
    match serde_json::from_str(line).expect("the test writes the calls") {
        Call::Prepare(spec) => runtime.prepare(*spec),
        Call::Start(id, fence, context) => runtime.start(id, fence, context),
        Call::Stop(id, fence, grace) => runtime.stop(id, fence, grace),
        Call::Remove(id, fence) => runtime.remove(id, fence),
    }
}
