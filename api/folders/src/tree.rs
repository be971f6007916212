//! Carries a file or a directory from one machine to another as one stream.
//!
//! A tree is a sequence of [entries](Entry), each directory before its own, and each file followed
//! by its bytes. A [`Writer`] encodes them, [`read`] decodes them, and a [`Staging`] puts them on
//! the disk. Nothing is hashed in advance: one digest ends the stream, and a reader must not use
//! what it has received before then.
//!
//! The stream keeps links, modes, owners, modification times and empty directories. Names are
//! bytes. It leaves out sockets, pipes and devices. Jobs choose the names and links, and the agent
//! may be root, so neither side follows a link.

mod archive;
pub mod chunks;
mod destination;
mod entry;
mod read;
mod receive;
mod staging;
#[cfg(test)]
mod tests;
mod write;

use std::io;
use std::time::Duration;

use muster_model::Release;
use tokio::task::JoinError;
use tonic::{Code, Status};

pub use archive::{Archive, for_browser};
pub(crate) use destination::Links;
pub use destination::is_downloaded;
pub(crate) use entry::Missed;
pub use entry::{Entry, Kind};
pub use read::read;
pub(crate) use read::read_chosen;
pub use receive::{OnBytes, Overlap, Receiver, Summary};
pub use staging::{Staging, require_room};
pub use write::{Sender, Writer, open_file, send};

/// How long a source may be silent. A machine that loses its power does not close its connections.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a tree could not be copied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{}", .0.message())]
    Transfer(Status),
    #[error("the transfer has stalled")]
    Stalled,
    #[error("the transfer ended early")]
    Incomplete,
    #[error("the data that arrived does not match its digest")]
    Damaged,
    #[error(
        "the two ends of this transfer run different versions of Muster; upgrade the older one to \
         {} (an agent keeps its files if it is upgraded in place)",
        Release::CURRENT
    )]
    OtherVersion,
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        // An agent refuses in this way the requests that its version does not know.
        if status.code() == Code::InvalidArgument {
            return Self::OtherVersion;
        }
        Self::Transfer(status)
    }
}

impl From<JoinError> for Error {
    fn from(_: JoinError) -> Self {
        Self::Incomplete
    }
}

/// Returns the error of a stream that ends early.
fn incomplete() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, Error::Incomplete)
}

/// Returns the error of a stream that has other bytes than its writer can have sent.
fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, Error::Damaged)
}
