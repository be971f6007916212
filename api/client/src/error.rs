//! The errors of calls to a coordinator.

use muster_model::ErrorCode;
use muster_service::root_cause;
use muster_trust::{is_certificate_rejected, is_transport_error};
use thiserror::Error;
use tonic::{Code, Status};

/// Why a call did not succeed.
#[derive(Debug, Clone, Error)]
pub enum Error {
    /// The coordinator cannot be reached, or the connection broke.
    #[error("no coordinator answers at {address}: {reason}")]
    Unreachable {
        /// The address that was tried.
        address: String,
        /// The transport's error message.
        reason: String,
    },
    /// The coordinator refused the call.
    #[error("{message}")]
    Refused {
        /// The stable code, such as `M1004`, if there is one.
        code: Option<ErrorCode>,
        /// The gRPC status code.
        kind: Code,
        /// What is wrong and what to do.
        message: String,
        /// The leader's `HOST:PORT`, if the member that was called is a follower and knows it.
        leader: Option<String>,
    },
    /// The address is malformed.
    #[error("{address:?} is not a valid coordinator address; write it as http://HOST:PORT")]
    Address {
        /// The address as given.
        address: String,
    },
    /// The address uses TLS, but no certificate authority is configured.
    #[error(
        "{address} uses TLS, but no certificate authority is configured for it: log in with \
         `muster login`, or name a user token with --token-file"
    )]
    NoAuthority {
        /// The address as given.
        address: String,
    },
    /// The server answered a plaintext request with a TLS alert.
    #[error(
        "the server at {address} is not a plaintext coordinator; if it uses TLS, write \
         https://HOST:PORT, and log in with `muster login` if this machine is not a member"
    )]
    SpeaksTls {
        /// The address as given.
        address: String,
    },
    /// The credentials require TLS, but the address is plaintext.
    #[error(
        "{address} is a plaintext address, but the token or certificate requires TLS; write it as \
         https://HOST:PORT"
    )]
    Tls {
        /// The address as given.
        address: String,
    },
}

impl Error {
    pub(crate) fn from_status(status: &Status, address: &str) -> Self {
        let code = status.metadata().get("muster-code").and_then(|value| value.to_str().ok());
        if address.starts_with("http://") && is_tls_alert(status) {
            return Self::SpeaksTls { address: address.to_owned() };
        }
        if code.is_none() && (is_transport_error(status) || is_certificate_rejected(status)) {
            return Self::Unreachable { address: address.to_owned(), reason: root_cause(status) };
        }
        let leader = status.metadata().get("muster-leader").and_then(|value| value.to_str().ok());
        Self::Refused {
            code: code.and_then(ErrorCode::parse),
            kind: status.code(),
            message: status.message().to_owned(),
            leader: leader.map(ToOwned::to_owned),
        }
    }

    /// Returns the leader's address if the error is a redirect.
    pub(crate) fn leader(&self) -> Option<&str> {
        match self {
            Self::Refused { leader, .. } => leader.as_deref(),
            _ => None,
        }
    }

    /// Returns whether another member may succeed, because this one is unreachable, is stopping or
    /// knows no leader.
    pub fn is_member_unavailable(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Refused { kind, .. } => *kind == Code::Unavailable,
            _ => false,
        }
    }

    /// Whether the same call may succeed a little later.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Refused { kind, .. } => matches!(kind, Code::Unavailable | Code::Aborted),
            _ => false,
        }
    }

    /// The stable code, such as `M1004`.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused { code, .. } => *code,
            Self::Unreachable { .. } => Some(ErrorCode::NO_COORDINATOR),
            _ => Some(ErrorCode::INVALID_CONFIG),
        }
    }

    /// Whether the coordinator has no such call.
    pub fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Refused { kind: Code::Unimplemented, .. })
    }

    /// Whether the requested object does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { kind: Code::NotFound, .. })
    }
}

/// Whether the server answered with a TLS alert. When the alert is parsed as HTTP/2, its first
/// bytes announce a frame of more than a megabyte, which is a frame size error.
fn is_tls_alert(error: &(dyn std::error::Error + 'static)) -> bool {
    let reason = error.downcast_ref::<h2::Error>().and_then(h2::Error::reason);
    reason == Some(h2::Reason::FRAME_SIZE_ERROR) || error.source().is_some_and(is_tls_alert)
}
