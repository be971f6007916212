//! Exit codes and error messages.
//!
//! | code | meaning |
//! |---|---|
//! | 0 | success; for `run` and `wait`: the job succeeded, the condition is met |
//! | 1 | the job failed, or a check did |
//! | 2 | the command line is invalid |
//! | 3 | refused: an invalid manifest, something that does not exist, a conflict |
//! | 4 | the coordinator cannot be reached or started, or there is no leader |
//! | 5 | a timeout of `wait` or `nodes drain` |
//! | 6 | the cluster refuses this member for good, so a restart does not help |
//! | 130 | interrupted |

use std::io::Write as _;
use std::process::ExitCode;

use derive_more::Display;
use muster_client::Error as ClientError;
use muster_kinds::UnreadableStatus;
use muster_launch::error::Error as LaunchError;
use muster_model::ErrorCode;

/// The job failed.
pub const EXIT_JOB_FAILED: u8 = 1;
pub const EXIT_USAGE: u8 = 2;
/// The request was refused: it is invalid, in conflict, or for something that does not exist.
pub const EXIT_REFUSED: u8 = 3;
pub const EXIT_UNREACHABLE: u8 = 4;
/// A wait timed out.
pub const EXIT_TIMED_OUT: u8 = 5;
/// The member's data directory has no place in the cluster. The systemd units name this code.
pub const EXIT_EXCLUDED: u8 = 6;
/// Interrupted by Ctrl-C.
pub const EXIT_INTERRUPTED: u8 = 130;

/// Why a command did not succeed.
#[derive(Debug, Display)]
#[display("{message}")]
pub struct Failure {
    exit: u8,
    /// The stable code, such as `M1004`.
    code: Option<ErrorCode>,
    message: String,
}

impl Failure {
    /// The command line is invalid.
    pub fn usage(message: impl Into<String>) -> Self {
        Self { exit: EXIT_USAGE, code: None, message: message.into() }
    }

    /// The request was refused.
    pub fn refused(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { exit: EXIT_REFUSED, code: Some(code), message: message.into() }
    }

    /// What the request names does not exist.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::refused(ErrorCode::NOT_FOUND, message)
    }

    /// The coordinator cannot be reached or started.
    pub fn unreachable(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { exit: EXIT_UNREACHABLE, code: Some(code), message: message.into() }
    }

    /// Rewrites the message.
    pub(crate) fn map(self, rewrite: impl FnOnce(String) -> String) -> Self {
        Self { message: rewrite(self.message), ..self }
    }

    /// Replaces the exit code.
    pub fn with_exit(mut self, exit: u8) -> Self {
        self.exit = exit;
        self
    }

    /// The stable code, if there is one.
    pub fn code(&self) -> Option<ErrorCode> {
        self.code
    }

    /// Prints the error to stderr.
    pub fn report(&self) -> ExitCode {
        let message = &self.message;
        let text = match &self.code {
            Some(code) => format!("error[{code}]: {message}\n  see `muster explain {code}`"),
            None => format!("error: {message}"),
        };
        // `eprintln!` would panic if stderr is a file on a full disk.
        let _ = writeln!(std::io::stderr(), "{text}");
        ExitCode::from(self.exit)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        // A member gives no reason for a call that its version does not know.
        if error.is_unimplemented() && error.to_string().is_empty() {
            let message = "the coordinator is too old for this command; `muster members` shows the \
                versions of its members. Upgrade them one release at a time, or stop them all and \
                start them with this version";
            return Self::refused(ErrorCode::MEMBERS_TOO_OLD, message);
        }

        let exit = match &error {
            ClientError::Unreachable { .. } => EXIT_UNREACHABLE,
            // There was no leader.
            ClientError::Refused { .. } if error.is_member_unavailable() => EXIT_UNREACHABLE,
            ClientError::Refused { .. } => EXIT_REFUSED,
            ClientError::Address { .. }
            | ClientError::NoAuthority { .. }
            | ClientError::SpeaksTls { .. }
            | ClientError::Tls { .. } => EXIT_USAGE,
        };
        Self { exit, code: error.code(), message: error.to_string() }
    }
}

impl From<LaunchError> for Failure {
    fn from(error: LaunchError) -> Self {
        match error {
            LaunchError::InvalidOptions(_) => Self::usage(error.to_string()),
            LaunchError::Environment(reason) => {
                Self::refused(ErrorCode::ENVIRONMENT_FAILED, reason)
            }
        }
    }
}

impl From<UnreadableStatus> for Failure {
    fn from(error: UnreadableStatus) -> Self {
        Self::refused(ErrorCode::UNEXPECTED_MESSAGE, error.to_string())
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self { exit: EXIT_REFUSED, code: None, message: error.to_string() }
    }
}
