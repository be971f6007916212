//! Errors from reserving a port or starting a server.

use rustix::io::Errno;
use thiserror::Error;

/// An error from reserving a port or starting a server.
#[derive(Debug, Error)]
pub enum Error {
    /// No socket could be bound.
    #[error(
        "no port for the rendezvous store could be bound: {source}; free some sockets, or check \
         the machine's network settings"
    )]
    Bind {
        /// The error from the kernel.
        source: Errno,
    },
    /// The event loop's file descriptors or thread could not be created.
    #[error(
        "the rendezvous store could not start, {what} failed: {source}; raise the limit of open \
         files (ulimit -n) or of processes"
    )]
    Start {
        /// The call that failed.
        what: &'static str,
        /// The error from the kernel.
        source: std::io::Error,
    },
}

impl Error {
    pub(crate) fn start(what: &'static str, source: impl Into<std::io::Error>) -> Self {
        Self::Start { what, source: source.into() }
    }
}
