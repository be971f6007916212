//! The task of an agent, for `muster up` and `muster agent`.

use muster_agent::agent::{EnrolError, Error};
use muster_commands::exit::Failure;
use muster_model::ErrorCode;
use muster_service::{OnEnd, OnStop, TaskKind};

/// The agent's main loop. Its ranks keep running without it, so it can stop at any time.
pub(crate) const AGENT_TASK: TaskKind =
    TaskKind { name: "agent", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };

/// Converts an error from starting the agent.
pub(crate) fn start_failure(error: &Error) -> Failure {
    let message = format!("the agent cannot start: {error}");
    match error {
        Error::Enrol(EnrolError::Refused { answered: true, .. } | EnrolError::Expired { .. }) => {
            Failure::refused(ErrorCode::JOIN_TOKEN_REFUSED, message)
        }
        Error::Enrol(_) => Failure::unreachable(ErrorCode::JOIN_TOKEN_REFUSED, message),
        _ => Failure::unreachable(ErrorCode::AGENT_START_FAILED, message),
    }
}
