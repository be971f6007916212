//! Errors from starting an exec session.

use std::io;
use std::path::PathBuf;

use crate::failure::Failure;

#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("the replica is ending")]
    ReplicaEnding,
    #[error("container {name} is not one of the replica's: {}", known.join(", "))]
    UnknownContainer { name: String, known: Vec<String> },
    #[error("the container has not started yet")]
    ContainerNotStarted,
    #[error("there is no command to run")]
    NoCommand,
    #[error("cannot create a terminal: {0}")]
    Terminal(rustix::io::Errno),
    #[error("cannot create {}: {source}", path.display())]
    TempDir { path: PathBuf, source: io::Error },
    #[error("cannot start a monitor for it: {0}")]
    Monitor(io::Error),
    #[error(transparent)]
    Program(#[from] Failure),
}
