//! Errors of the environment store. Each message ends with what to do next, followed by the last
//! lines of the tool's output, if any.

use std::fmt;
use std::path::{Path, PathBuf};

use muster_model::JobOrigin;
use thiserror::Error;

use crate::process::ProcessId;
use crate::version::PythonMinor;

/// An error from building, using or removing an environment.
#[derive(Debug, Error)]
pub enum Error {
    /// No usable interpreter.
    #[error(
        "no Python {} or newer was found ({searched}); install one (Debian, Ubuntu: apt install \
         python3 python3-venv; Fedora: dnf install python3) or put it in the PATH of the agent",
        PythonMinor::OLDEST
    )]
    NoPython {
        /// The locations that were searched, or what was found there.
        searched: String,
    },
    /// The job requires an exact Python version that is not available.
    #[error(
        "Python {wanted} is not on this machine, which has {found}, and could not be fetched; \
         install it (uv python install {wanted}), or ask for another version"
    )]
    OtherPython {
        wanted: PythonMinor,
        /// The version that is available instead.
        found: String,
    },
    /// The interpreter cannot create virtual environments, and uv is not available.
    #[error(
        "{} cannot make virtual environments, its modules venv and ensurepip are missing; install \
         them (Debian, Ubuntu: apt install python3-venv), or put uv in the PATH of the agent",
        python.display()
    )]
    NoVenv { python: PathBuf },
    /// `MUSTER_UV` names something that is not uv.
    #[error(
        "MUSTER_UV is {}, but {problem}; set it to a uv program of version 0.5 or newer, to off to \
         use pip, or unset it",
        program.display()
    )]
    BadUv { program: PathBuf, problem: String },
    /// The disk is full, or nearly.
    #[error(
        "there is no room for the environment under {}: {} MB are free; remove unused environments \
         (muster env prune), clear the download cache (uv cache clean), or choose another \
         folder{output}",
        root.display(), available / 1_000_000
    )]
    NoSpace {
        root: PathBuf,
        /// The available bytes.
        available: u64,
        output: Output,
    },
    /// The package index cannot be reached.
    #[error(
        "{step} failed because the package index cannot be reached; check the network of this \
         machine, or set PIP_INDEX_URL (or index-url in /etc/pip.conf) to an index that it can \
         reach{output}"
    )]
    NoNetwork { step: &'static str, output: Output },
    /// No combination of versions satisfies the requirements.
    #[error("{}", unsatisfiable(requirements, python, output, JobOrigin::Manifest))]
    Unsatisfiable { requirements: Vec<String>, python: PythonMinor, output: Output },
    /// Any other failure of a tool.
    #[error("{step} failed ({status}); its output ends with:{output}")]
    Tool { step: &'static str, status: String, output: Output },
    /// The packages were installed, but the check of the environment failed.
    #[error(
        "the environment was installed but does not work: {problem}; change the packages of the \
         image's rule, or list in check: what must import{output}"
    )]
    Check { problem: String, output: Output },
    /// The caller cancelled the build.
    #[error("building the environment was cancelled")]
    Cancelled,
    /// Another process built the same environment while this one waited, and failed.
    #[error("process {pid}, which this one waited for, could not build the environment: {message}")]
    FailedElsewhere {
        pid: u32,
        message: String,
        /// Whether a retry may succeed.
        transient: bool,
    },
    /// An environment cannot be removed because it is in use.
    #[error("environment {key} is in use{}; stop its jobs first", describe_users(users))]
    InUse {
        /// The short key.
        key: String,
        /// The processes known to use it.
        users: Vec<ProcessId>,
    },
    /// An environment was removed before its user could register.
    #[error(
        "environment {} was removed before it could be used; the next start builds it again",
        path.display()
    )]
    Gone { path: PathBuf },
    /// No environment has this key.
    #[error("there is no environment {key:?}; muster env list shows those that are there")]
    Unknown { key: String },
    /// The key prefix matches more than one environment.
    #[error(
        "{key:?} matches more than one environment: {}; give more of the key",
        matches.join(", ")
    )]
    Ambiguous {
        key: String,
        /// The names of the matching environments.
        matches: Vec<String>,
    },
    /// A file system operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: std::io::Error },
}

fn unsatisfiable(
    requirements: &[String],
    python: &PythonMinor,
    output: &Output,
    origin: JobOrigin,
) -> String {
    let location = origin.choose(
        "the image's rule or in the annotation muster.dev/packages",
        "--packages or your requirements",
    );
    format!(
        "the packages {} cannot be installed together for Python {python}; change the versions in \
         {location}{output}",
        requirements.join(", ")
    )
}

impl Error {
    /// The message for the owner of a job with this origin.
    pub fn describe(&self, origin: JobOrigin) -> String {
        match self {
            Self::Unsatisfiable { requirements, python, output } => {
                unsatisfiable(requirements, python, output, origin)
            }
            _ => self.to_string(),
        }
    }

    /// Whether a retry fails in the same way unless somebody changes the job or the machine.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::NoSpace { .. }
            | Self::NoNetwork { .. }
            | Self::Cancelled
            | Self::InUse { .. }
            | Self::Gone { .. }
            | Self::Tool { .. }
            | Self::Io { .. } => false,
            Self::FailedElsewhere { transient, .. } => !*transient,
            Self::NoPython { .. }
            | Self::OtherPython { .. }
            | Self::NoVenv { .. }
            | Self::BadUv { .. }
            | Self::Unsatisfiable { .. }
            | Self::Check { .. }
            | Self::Unknown { .. }
            | Self::Ambiguous { .. } => true,
        }
    }

    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }
}

fn describe_users(users: &[ProcessId]) -> String {
    if users.is_empty() {
        return String::new();
    }
    let pids: Vec<String> = users.iter().map(|user| user.pid().to_string()).collect();
    format!(" by process {}", pids.join(", "))
}

/// The last lines of a tool's output.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Output(pub Vec<String>);

impl Output {
    /// Returns whether any line contains any of the lowercase `texts`, ignoring case.
    pub(crate) fn mentions(&self, texts: &[&str]) -> bool {
        self.0.iter().any(|line| {
            let line = line.to_lowercase();
            texts.iter().any(|text| line.contains(text))
        })
    }
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|line| write!(f, "\n    {line}"))
    }
}
