//! The errors of reading, storing and unpacking folders.

use std::io;
use std::path::{Path, PathBuf};

use muster_blobs::Digest;
use thiserror::Error as ThisError;

/// Why a folder cannot be read, stored or unpacked.
#[derive(Debug, ThisError)]
pub enum Error {
    /// An I/O operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory that was accessed.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Files that cannot be read.
    #[error(
        "{} cannot be read; change {}, or name {} in .musterignore",
        .0.join(", "),
        if .0.len() == 1 { "its mode" } else { "their modes" },
        if .0.len() == 1 { "it" } else { "them" }
    )]
    Unreadable(Vec<String>),
    /// The folder exceeds a limit.
    #[error("{0}")]
    TooLarge(String),
    /// A path that is to be shared is not below the folder.
    #[error("{path} cannot be shared; name a file or directory in {folder}, behind no link")]
    NotInFolder {
        /// The path as it was given.
        path: PathBuf,
        /// The folder that is sent.
        folder: PathBuf,
    },
    /// A part does not match its digest: its file changed after the scan, or it was corrupted
    /// in transit.
    #[error("part {0} does not match its digest")]
    Changed(Digest),
    /// The folder's list is invalid.
    #[error("the list of a folder is damaged: {0}")]
    List(String),
    /// A peer violated the protocol, or an internal task failed.
    #[error("{0}")]
    Protocol(&'static str),
}

impl Error {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io { path, source }
    }
}
