//! Log queries and their errors.

use muster_model::{Generation, Timestamp, Uid};
use thiserror::Error;

/// Selects a log and a part of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogQuery {
    pub job: Uid,
    /// The replica's short name, such as `worker-0`.
    pub short_name: String,
    /// The generation; `None` for the newest.
    pub generation: Option<Generation>,
    /// Whether to select the generation before `generation` (`kubectl logs --previous`).
    pub previous: bool,
    /// Whether to keep streaming new lines until the replica exits.
    pub follow: bool,
    /// Start this many lines before the end.
    pub tail: Option<u64>,
    /// Omit lines older than this time.
    pub since: Option<Timestamp>,
    /// Only the lines of this container. An empty name selects the main container.
    pub container: Option<String>,
}

impl LogQuery {
    /// Selects the whole log of the newest generation, without following it.
    pub fn whole(job: Uid, short_name: impl Into<String>) -> Self {
        Self {
            job,
            short_name: short_name.into(),
            generation: None,
            previous: false,
            follow: false,
            tail: None,
            since: None,
            container: None,
        }
    }
}

/// Why a log cannot be read.
#[derive(Debug, Error)]
pub enum LogError {
    /// The replica has no log on this node.
    #[error("this node has no log of {name}; it has not started here, or its log was deleted")]
    NotFound {
        /// The replica's short name.
        name: String,
    },
    /// The replica has no log for the requested generation.
    #[error(
        "this node has no log of {name} in generation {generation}; available generations: \
         {available}"
    )]
    NoGeneration {
        /// The replica's short name.
        name: String,
        /// The requested generation.
        generation: Generation,
        /// The generations that have a log.
        available: String,
    },
    /// There is no earlier generation.
    #[error("{name} has no earlier generation on this node")]
    NoPrevious {
        /// The replica's short name.
        name: String,
    },
    /// It is unknown in which folder the job runs.
    #[error(transparent)]
    Folder(std::io::Error),
    /// A file cannot be read.
    #[error("the log {path} cannot be read: {source}")]
    Read { path: std::path::PathBuf, source: std::io::Error },
}
