//! Copies a directory from one node to another as one stream.
//!
//! Unlike a folder that is sent with a job, a tree is not hashed in advance and not stored as
//! parts. Each side reads or writes it once, in constant memory, and the digest follows the data.
//!
//! Jobs own these directories, and the agent may be root. So both sides open each entry relative to
//! its parent, and follow no link. The stream keeps links, modes, modification times and empty
//! directories, and owners if the receiver is root. It leaves out sockets, pipes and devices.

pub mod chunks;
mod files;
mod receive;
mod record;
mod send;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use tokio::task::JoinError;
use tonic::Status;

pub(crate) use files::{Attributes, Missed, read_file, write_file};
pub use receive::{Overlap, STALL_TIMEOUT, Staging, Summary};
pub use send::{Sender, open_file, send};

/// Each level of a tree takes a file descriptor while it is copied.
const MAX_DEPTH: usize = 256;

/// Why a tree could not be copied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{}", .0.message())]
    Transfer(#[from] Status),
    #[error("the transfer has stalled")]
    Stalled,
    #[error("the transfer ended early")]
    Incomplete,
    #[error("the data that arrived does not match its digest")]
    Damaged,
}

impl Error {
    fn io(path: &Path) -> impl FnOnce(io::Error) -> Self + use<'_> {
        move |source| Self::Io { path: path.to_owned(), source }
    }
}

impl From<JoinError> for Error {
    fn from(_: JoinError) -> Self {
        Self::Incomplete
    }
}

fn too_deep() -> io::Error {
    io::Error::other(format!("folders may be nested at most {MAX_DEPTH} levels deep"))
}
