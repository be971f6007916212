//! From refusals to gRPC statuses. There is one place for this.

use muster_model::{ErrorCode, Reason};
use tonic::{Code, Status};

use muster_driver::DriverError;

/// The metadata key that carries the stable error code, such as `M1004`.
const CODE: &str = "muster-code";
/// The metadata key that carries the leader's HOST:PORT, when this member does not lead and knows who does.
const LEADER: &str = "muster-leader";

/// The status that a client gets.
pub fn status_of(error: &DriverError) -> Status {
    let (grpc, code) = match error {
        DriverError::Rejected(reason) => (grpc_code(reason), reason.code()),
        DriverError::NotLeader { undecided: true, .. } => {
            (Code::Unavailable, ErrorCode::OUTCOME_UNKNOWN)
        }
        DriverError::NotLeader { .. } => (Code::Unavailable, ErrorCode::NOT_LEADER),
        DriverError::Overloaded => (Code::ResourceExhausted, ErrorCode::OVERLOADED),
        DriverError::DiskFull { .. } => (Code::ResourceExhausted, ErrorCode::DISK_FULL),
        DriverError::Stopping => (Code::Unavailable, ErrorCode::SHUTTING_DOWN),
    };
    let mut status = with_code(grpc, code, error.to_string());
    if let DriverError::NotLeader { address: Some(address), .. } = error
        && let Ok(value) = address.parse()
    {
        status.metadata_mut().insert(LEADER, value);
    }
    status
}

/// The leader's HOST:PORT, as another member told it in refusing.
pub fn leader_of(status: &Status) -> Option<String> {
    let value = status.metadata().get(LEADER)?;
    value.to_str().ok().map(ToOwned::to_owned)
}

/// The stable error code, if there is one.
pub fn stable_code(status: &Status) -> Option<String> {
    let value = status.metadata().get(CODE)?;
    value.to_str().ok().map(ToOwned::to_owned)
}

/// A status with a stable error code.
pub fn with_code(grpc: Code, code: ErrorCode, message: impl Into<String>) -> Status {
    let mut status = Status::new(grpc, message);
    let value = code.to_string().parse().expect("an error code is ASCII");
    status.metadata_mut().insert(CODE, value);
    status
}

fn grpc_code(reason: &Reason) -> Code {
    match reason {
        Reason::Invalid { .. } => Code::InvalidArgument,
        Reason::TokenRefused { .. } => Code::PermissionDenied,
        Reason::AlreadyExists { .. }
        | Reason::TokenExists { .. }
        | Reason::ObjectExists { .. }
        | Reason::NodeNameTaken { .. } => Code::AlreadyExists,
        Reason::JobNotFound { .. }
        | Reason::NodeNotFound { .. }
        | Reason::TaintNotFound { .. }
        | Reason::TokenNotFound { .. }
        | Reason::ObjectNotFound { .. }
        | Reason::MemberNotFound { .. } => Code::NotFound,
        Reason::StalePlan { .. } | Reason::Conflict { .. } => Code::Aborted,
        Reason::TooLarge { .. } | Reason::TooManyTokens { .. } | Reason::QuotaExceeded { .. } => {
            Code::ResourceExhausted
        }
        Reason::Immutable { .. }
        | Reason::BeingDeleted { .. }
        | Reason::NamespaceEnding { .. }
        | Reason::Finished { .. }
        | Reason::NodeInUse { .. }
        | Reason::NodeNotCordoned { .. }
        | Reason::NotToRestart { .. }
        | Reason::CannotCheckpoint { .. }
        | Reason::CheckpointInUse { .. }
        | Reason::NodeHasOther { .. }
        | Reason::MemberAddressTaken { .. }
        | Reason::TooManyMembers { .. }
        | Reason::LastMember { .. }
        | Reason::MembersTooOld { .. } => Code::FailedPrecondition,
    }
}
