//! Why a folder cannot travel.

use std::io;
use std::path::{Path, PathBuf};

use muster_blobs::Digest;
use thiserror::Error as ThisError;

/// Why a folder cannot be read, kept or unpacked.
#[derive(Debug, ThisError)]
pub enum Error {
    /// A file or directory.
    #[error("{path}: {source}")]
    Io {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Files that cannot be read.
    #[error(
        "{} cannot be read; change {}, or name {} in .musterignore",
        .0.join(", "), if .0.len() == 1 { "its mode" } else { "their modes" }, if .0.len() == 1 { "it" } else { "them" }
    )]
    Unreadable(Vec<String>),
    /// There is too much of it.
    #[error("{0}")]
    TooLarge(String),
    /// A part has other bytes than its name says: its file has changed meanwhile, or the connection is at fault.
    #[error("part {0} has come with other bytes than its digest says")]
    Changed(Digest),
    /// A list that cannot be that of a folder.
    #[error("the list of a folder is damaged: {0}")]
    List(String),
    /// What somebody has sent makes no sense.
    #[error("{0}")]
    Protocol(&'static str),
}

impl Error {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io { path, source }
    }
}
