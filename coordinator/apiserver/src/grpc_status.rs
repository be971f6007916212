//! Converts driver errors to gRPC statuses, and reads the metadata of such statuses.

use muster_model::{ErrorCode, PersonFault, Reason};
use muster_trust::LEADER_KEY;
use tonic::{Code, Status};

use muster_driver::DriverError;

/// The metadata key that carries the stable error code, such as `M1004`.
const ERROR_CODE_KEY: &str = "muster-code";

/// Converts a driver error to the status that the client receives.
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
        status.metadata_mut().insert(LEADER_KEY, value);
    }
    status
}

/// Returns the stable error code of a status, if it has one.
pub fn stable_code(status: &Status) -> Option<String> {
    let value = status.metadata().get(ERROR_CODE_KEY)?;
    value.to_str().ok().map(ToOwned::to_owned)
}

/// Builds a status with a stable error code.
pub fn with_code(grpc: Code, code: ErrorCode, message: impl Into<String>) -> Status {
    let mut status = Status::new(grpc, message);
    let value = code.to_string().parse().expect("an error code is ASCII");
    status.metadata_mut().insert(ERROR_CODE_KEY, value);
    status
}

fn grpc_code(reason: &Reason) -> Code {
    match reason {
        Reason::Invalid { .. } => Code::InvalidArgument,
        // The leader is about to fetch or replace the key, so clients try again.
        Reason::EncryptionKeyMissing { .. } => Code::Unavailable,
        Reason::Person { fault } => match fault {
            PersonFault::NotFound { .. } => Code::NotFound,
            PersonFault::Exists { .. } | PersonFault::Resembles { .. } => Code::AlreadyExists,
            PersonFault::InvitationInvalid | PersonFault::CredentialEnded => Code::Unauthenticated,
            PersonFault::Removed { .. }
            | PersonFault::NotLinked { .. }
            | PersonFault::WrongKind { .. } => Code::PermissionDenied,
            PersonFault::TooManyTokens { .. }
            | PersonFault::TooManyGroups { .. }
            | PersonFault::TooManyPeople { .. } => Code::FailedPrecondition,
        },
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
        | Reason::NamespaceTerminating { .. }
        | Reason::Finished { .. }
        | Reason::NodeInUse { .. }
        | Reason::NodeNotCordoned { .. }
        | Reason::DataRefused { .. }
        | Reason::Unreadable(_)
        | Reason::SecretUnreadable { .. }
        | Reason::CopyOfUnreadableSecret { .. }
        | Reason::RestartForbidden { .. }
        | Reason::CannotCheckpoint { .. }
        | Reason::CannotPin { .. }
        | Reason::CheckpointInUse { .. }
        | Reason::NodeValueConflict { .. }
        | Reason::MemberAddressTaken { .. }
        | Reason::TooManyMembers { .. }
        | Reason::LastMember { .. }
        | Reason::MemberOutdated { .. }
        | Reason::MembersTooOld { .. } => Code::FailedPrecondition,
    }
}
