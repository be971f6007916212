//! How a replica ended, and the likely cause.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How a replica's process ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitStatus {
    /// It exited with this code.
    Code(u8),
    /// It was killed by a signal.
    Signal(u8),
    /// The kernel killed it because it exceeded its memory limit.
    OutOfMemory,
    /// It was killed because a probe failed.
    Unhealthy {
        /// The probe's result.
        #[serde(rename = "why")]
        reason: String,
    },
    /// It was killed because it exceeded a limit on its ephemeral storage.
    Evicted {
        /// The limit and the usage.
        reason: String,
    },
    /// It could not be prepared or started.
    StartFailed {
        /// Why, and what to do.
        #[serde(rename = "why")]
        reason: String,
        /// Whether a retry without changes is pointless: for a command that does not exist, but not
        /// for a package that could not be downloaded.
        permanent: bool,
        /// The cause as data, if it is one that other components act on.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cause: Option<StartFailure>,
    },
    /// One of its init containers failed, so the program was never started.
    InitFailed {
        /// The name of the init container.
        container: String,
        /// How the init container ended.
        status: Box<ExitStatus>,
    },
    /// It was stopped before it was started.
    NeverStarted,
    /// Its agent has no record of its end: the machine restarted, or the shim was killed before it
    /// could store the exit status.
    Lost,
}

/// A cause of [`ExitStatus::StartFailed`] that other components act on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartFailure {
    /// The path of a `hostPath` volume does not exist on the node.
    HostPathMissing {
        /// The name of the volume.
        volume: String,
        /// The missing path.
        path: String,
    },
    /// A node that the gang has left did not give it the checkpoints that it needs to resume.
    CheckpointsNotHandedOver,
    /// A download takes so long that the gang should release its GPUs meanwhile.
    NeedsDownload,
    /// A registry has refused the login for an image.
    LoginRefused,
    /// The program needs this major version of CUDA, and the node's driver is older.
    NeedsCuda(u32),
}

/// An ended replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// How it ended.
    pub status: ExitStatus,
    /// Whether it ended after its agent had been ordered to stop it.
    pub after_stop: bool,
    /// The termination message of its main container, or else the exception that it failed with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// The likely cause of a failure. It determines whether restarts are limited when there is no
/// `backoffLimit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// The program: an exit code, a crash, too much memory. A restart rarely helps.
    Program,
    /// The infrastructure: an external kill, a lost machine. A restart usually helps.
    #[serde(rename = "Surroundings")]
    Infrastructure,
}

impl ExitStatus {
    /// The exit status of a replica whose init container ended like this.
    #[must_use]
    pub fn of_init_container(self, name: &str) -> Self {
        match self {
            Self::Code(_) | Self::Signal(_) | Self::OutOfMemory => {
                Self::InitFailed { container: name.to_owned(), status: Box::new(self) }
            }
            // These do not come from the init container's program.
            other => other,
        }
    }

    /// The exit code as in a shell and in Kubernetes: 128 + n for signal n, 137 for out of memory
    /// and lost processes, 128 if it never started (`StartError` in Kubernetes).
    pub fn code(&self) -> u16 {
        match self {
            Self::Code(code) => u16::from(*code),
            Self::Signal(signal) => 128 + u16::from(*signal),
            Self::InitFailed { status, .. } => status.code(),
            Self::OutOfMemory | Self::Unhealthy { .. } | Self::Evicted { .. } | Self::Lost => 137,
            Self::StartFailed { .. } | Self::NeverStarted => 128,
        }
    }

    /// Whether the process succeeded.
    pub fn is_success(&self) -> bool {
        *self == Self::Code(0)
    }

    /// Whether a retry without changes is pointless.
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::StartFailed { permanent: true, .. })
    }

    /// The likely cause.
    pub fn cause(&self) -> Cause {
        match self {
            Self::Code(_)
            | Self::OutOfMemory
            | Self::Unhealthy { .. }
            | Self::Evicted { .. }
            | Self::StartFailed { permanent: true, .. } => Cause::Program,
            // Temporary problems: a full disk, an unreachable package index.
            Self::StartFailed { permanent: false, .. } | Self::NeverStarted | Self::Lost => {
                Cause::Infrastructure
            }
            // SIGILL, SIGTRAP, SIGABRT, SIGBUS, SIGFPE, SIGSEGV and SIGSYS are caused by the
            // program.
            Self::Signal(4 | 5 | 6 | 7 | 8 | 11 | 31) => Cause::Program,
            Self::InitFailed { status, .. } => status.cause(),
            Self::Signal(_) => Cause::Infrastructure,
        }
    }

    /// The `reason` of a terminated container in Kubernetes.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Code(0) => "Completed",
            Self::OutOfMemory => "OOMKilled",
            Self::StartFailed { .. } => "StartError",
            Self::Lost | Self::NeverStarted => "ContainerStatusUnknown",
            Self::InitFailed { status, .. } => status.reason(),
            Self::Code(_) | Self::Signal(_) | Self::Unhealthy { .. } | Self::Evicted { .. } => {
                "Error"
            }
        }
    }
}

impl fmt::Display for ExitStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}{}", signal_name(*signal)),
            Self::OutOfMemory => f.write_str("out of memory: it exceeded its memory limit"),
            Self::Unhealthy { reason } => write!(f, "was killed: {reason}"),
            Self::Evicted { reason } => write!(f, "was evicted: {reason}"),
            Self::StartFailed { reason, .. } => write!(f, "could not be started: {reason}"),
            Self::InitFailed { container, status } => {
                write!(f, "could not be started: init container {container} has failed ({status})")
            }
            Self::NeverStarted => f.write_str("stopped before it was started"),
            Self::Lost => f.write_str("lost: its node restarted or its supervisor was killed"),
        }
    }
}

fn signal_name(signal: u8) -> &'static str {
    match signal {
        1 => " (SIGHUP)",
        2 => " (SIGINT)",
        3 => " (SIGQUIT)",
        4 => " (SIGILL)",
        6 => " (SIGABRT)",
        7 => " (SIGBUS)",
        8 => " (SIGFPE)",
        9 => " (SIGKILL)",
        11 => " (SIGSEGV)",
        13 => " (SIGPIPE)",
        15 => " (SIGTERM)",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_init_container_is_named_and_counts_as_the_replicas_failure() {
        let status = ExitStatus::Code(4).of_init_container("fetch");
        assert_eq!(
            status.to_string(),
            "could not be started: init container fetch has failed (exit code 4)"
        );
        assert_eq!((status.code(), status.cause()), (4, Cause::Program));
        assert!(!status.is_success() && !status.is_permanent());
        let killed = ExitStatus::Signal(9).of_init_container("fetch");
        assert_eq!((killed.code(), killed.cause()), (137, Cause::Infrastructure));
        assert_eq!(ExitStatus::Lost.of_init_container("fetch"), ExitStatus::Lost);
    }
}
