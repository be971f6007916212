//! What can go wrong between a client and a coordinator.

use muster_model::ErrorCode;
use muster_trust::{is_broken, is_distrust};
use thiserror::Error;
use tonic::{Code, Status};

/// Why a call did not succeed.
#[derive(Debug, Clone, Error)]
pub enum Error {
    /// The coordinator cannot be reached, or went away.
    #[error("no coordinator answers at {address}: {why}")]
    Unreachable {
        /// Where it should be.
        address: String,
        /// What the transport said.
        why: String,
    },
    /// The coordinator refused.
    #[error("{message}")]
    Refused {
        /// The stable code, such as `M1004`, if there is one.
        code: Option<ErrorCode>,
        /// The kind of refusal.
        kind: Code,
        /// What is wrong and what to do.
        message: String,
        /// HOST:PORT of the member that leads, when the one that was asked does not and knows who does.
        leader: Option<String>,
    },
    /// The address is no address.
    #[error("{address:?} is no address of a coordinator; write it as http://HOST:PORT")]
    Address {
        /// What was given.
        address: String,
    },
    /// TLS is spoken there, and nothing says whom to believe.
    #[error(
        "{address} speaks TLS, and nothing here says whom to believe there: log in with `muster login`, or name a user \
         token with --token-file"
    )]
    NoAuthority {
        /// What was given.
        address: String,
    },
    /// It was spoken to in the clear, and answered with something else: most likely TLS.
    #[error(
        "what answers at {address} is no coordinator in the clear; if it speaks TLS, write https://HOST:PORT, and log in with \
         `muster login` if this machine is no member"
    )]
    SpeaksTls {
        /// What was given.
        address: String,
    },
    /// The credential is for TLS, and the address is not.
    #[error(
        "{address} would be spoken to in the clear, and the token or certificate is for TLS; write it as https://HOST:PORT"
    )]
    Tls {
        /// What was given.
        address: String,
    },
}

impl Error {
    pub(crate) fn of(status: &Status, address: &str) -> Self {
        let code = status.metadata().get("muster-code").and_then(|value| value.to_str().ok());
        if address.starts_with("http://") && is_tls_alert(status) {
            return Self::SpeaksTls { address: address.to_owned() };
        }
        if code.is_none() && (is_broken(status) || is_distrust(status)) {
            return Self::Unreachable { address: address.to_owned(), why: deepest(status) };
        }
        let leader = status.metadata().get("muster-leader").and_then(|value| value.to_str().ok());
        Self::Refused {
            code: code.and_then(ErrorCode::parse),
            kind: status.code(),
            message: status.message().to_owned(),
            leader: leader.map(ToOwned::to_owned),
        }
    }

    /// The member that leads, if the one that was asked has told it.
    pub(crate) fn leader(&self) -> Option<&str> {
        match self {
            Self::Refused { leader, .. } => leader.as_deref(),
            _ => None,
        }
    }

    /// Whether another member may do better: this one does not answer, stops, or knows no leader.
    #[must_use]
    pub fn is_elsewhere(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Refused { kind, .. } => *kind == Code::Unavailable,
            _ => false,
        }
    }

    /// Whether the same call may succeed a little later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Refused { kind, .. } => matches!(kind, Code::Unavailable | Code::Aborted),
            _ => false,
        }
    }

    /// The stable code, such as `M1004`.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused { code, .. } => *code,
            Self::Unreachable { .. } => Some(ErrorCode::NO_COORDINATOR),
            _ => Some(ErrorCode::INVALID_CONFIG),
        }
    }

    /// Whether the coordinator has no such call.
    #[must_use]
    pub fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Refused { kind: Code::Unimplemented, .. })
    }

    /// Whether what was asked for does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { kind: Code::NotFound, .. })
    }
}

/// Whether the server answered with a TLS alert. As HTTP/2, its first bytes announce a frame of more than a megabyte.
fn is_tls_alert(error: &(dyn std::error::Error + 'static)) -> bool {
    let reason = error.downcast_ref::<h2::Error>().and_then(h2::Error::reason);
    reason == Some(h2::Reason::FRAME_SIZE_ERROR) || error.source().is_some_and(is_tls_alert)
}

/// The innermost cause, which says what really happened.
fn deepest(error: &dyn std::error::Error) -> String {
    let mut innermost = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        innermost = error.to_string();
        source = error.source();
    }
    innermost
}
