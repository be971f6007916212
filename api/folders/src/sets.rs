//! The files of data sets: folders that are too large to be stored as parts beside their copies.
//!
//! An [`Index`] is a folder's list that stays encoded. A receiver compares it with what it has, and
//! asks for the [`Parts`] that it lacks. It verifies each, and writes it straight into its file.

mod index;
mod receive;
mod scan;
mod send;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

pub use self::index::{Index, IndexBuilder, MAX_ENTRIES, MAX_INDEX_BYTES, Parts, part_ranges};
pub use self::receive::Receiver;
pub use self::scan::{Links, Scanner};
pub use self::send::{Access, send};

/// Why the files of a data set cannot be listed or transferred.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{} has changed since it was listed", .0.display())]
    Changed(PathBuf),
    #[error("the transfer was interrupted")]
    Interrupted,
    #[error("the list of its files is damaged")]
    DamagedIndex,
    #[error("it has too many files to list (at most {MAX_ENTRIES}); pack small files into shards")]
    TooManyFiles,
    #[error("{} cannot be a path in a folder, or is both a file and a folder; rename it", .0.display())]
    InvalidPath(PathBuf),
    #[error("{} is neither a file nor a folder; move it away", .0.display())]
    SpecialFile(PathBuf),
    #[error("the link {} leads to a folder that contains it; remove it", .0.display())]
    Cycle(PathBuf),
    #[error("the link {} leads out of the folder; replace it by a copy", .0.display())]
    OutwardLink(PathBuf),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

impl Error {
    fn file(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::File { path: path.to_owned(), source }
    }
}
