//! Why a transfer failed. A gang may give up a checkpoint only after [`Error::Damaged`]; all other
//! errors are retried.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a checkpoint could not be read or copied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The source has responded, and its copy is missing or corrupt.
    #[error(transparent)]
    Damaged(#[from] Damage),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{}: {source}; make or mount it", path.display())]
    NotMounted { path: PathBuf, source: io::Error },
    #[error(
        "the bucket cannot be used (check its name, AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and \
         AWS_SECRET_ACCESS_KEY): {0}"
    )]
    Bucket(#[from] muster_buckets::Error),
    /// The storage has no entries, although a checkpoint was uploaded to it.
    #[error("{location} is empty; is it mounted?")]
    EmptyStorage { location: String },
    #[error("cannot reach the copier at {address}: {source}")]
    PeerUnreachable { address: String, source: Box<Error> },
    #[error("the connection was closed")]
    ConnectionClosed,
    #[error("rank 0 has not called muster.init()")]
    NoFirstCopier,
    #[error("not all ranks have reached the copier of rank 0")]
    IncompleteGroup,
    #[error("the gang has no copier on another node")]
    NoNeighbor,
    /// Another copier has asked for a file that it must not read.
    #[error("{name} is in no checkpoint")]
    OutsideCheckpoint { name: String },
    /// Another copier has reported an error other than damage.
    #[error("{0}")]
    Remote(String),
}

/// What is wrong with a copy of a checkpoint.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    #[error("{name} is missing")]
    MissingFile { name: String },
    #[error("{name} has changed")]
    ChecksumMismatch { name: String },
    #[error("the manifest of shard {shard} cannot be read")]
    InvalidManifest { shard: u32 },
    #[error("its manifests are not those that were acknowledged")]
    ManifestMismatch,
    #[error(
        "two ranks have written {name}; write it in one rank only, or put the rank in its name"
    )]
    ConflictingFile { name: String },
    #[error("shard {shard} is on no node of the gang, and not in the storage")]
    LostShard { shard: u32 },
    /// A file on this node cannot be read.
    #[error(transparent)]
    Unreadable(Box<Error>),
    /// Another copier has reported damage.
    #[error("{0}")]
    Remote(String),
}

/// An error as copiers send it to each other. Copiers of different versions may be in one gang.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum WireError {
    Damaged(String),
    Unavailable(String),
}

impl Error {
    /// Returns a function that adds a path to an I/O error.
    pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::File { path: path.to_owned(), source }
    }
}

impl From<&Error> for WireError {
    fn from(error: &Error) -> Self {
        match error {
            Error::Damaged(damage) => Self::Damaged(damage.to_string()),
            other => Self::Unavailable(other.to_string()),
        }
    }
}

impl From<WireError> for Error {
    fn from(error: WireError) -> Self {
        match error {
            WireError::Damaged(message) => Damage::Remote(message).into(),
            WireError::Unavailable(message) => Self::Remote(message),
        }
    }
}
