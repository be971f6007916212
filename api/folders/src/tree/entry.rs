//! The entries of a tree, and their encoding.
//!
//! A stream is [`MAGIC`] and then records, each prefixed by its length as four bytes in
//! little-endian order. The last record is followed by the XXH3-128 of all that precedes it.

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_outputs::versions::is_plain;
use rustix::fs::Timespec;

use super::damaged;

/// Tells a tree from what other versions send. Change it with the encoding.
pub(super) const MAGIC: [u8; 8] = *b"MUSTREE1";

/// A directory, a regular file or a symbolic link in a tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Relative to the top of the tree, and empty for the top itself.
    pub path: PathBuf,
    pub kind: Kind,
    /// The permission bits, as in chmod.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub modified: Timespec,
    /// Whether it takes less room on its disk than its size, as a file with holes does.
    pub is_sparse: bool,
}

/// The type of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    Directory,
    File { size: u64 },
    Link(PathBuf),
}

/// Why a file that a reader has chosen has not arrived.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Missed {
    #[error("it changed while it was copied")]
    Changed,
    #[error("it was deleted before it was copied")]
    Deleted,
    #[error("{0}")]
    Unreadable(String),
}

impl Entry {
    /// Creates an entry without an owner, which is modified now.
    pub fn new(path: PathBuf, kind: Kind, mode: u32) -> Self {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        let modified = Timespec { tv_sec: now.as_secs().cast_signed(), tv_nsec: 0 };
        Self { path, kind, mode, uid: 0, gid: 0, modified, is_sparse: false }
    }

    /// Describes what is on the disk at `source`. Returns `None` for a socket, pipe or device.
    ///
    /// # Errors
    /// If it is a link that cannot be read.
    pub fn of(path: &Path, source: &Path, metadata: &Metadata) -> io::Result<Option<Self>> {
        let kind = if metadata.is_dir() {
            Kind::Directory
        } else if metadata.is_file() {
            Kind::File { size: metadata.len() }
        } else if metadata.is_symlink() {
            Kind::Link(fs::read_link(source)?)
        } else {
            return Ok(None);
        };
        Ok(Some(Self::with_metadata(path, kind, metadata)))
    }

    pub(super) fn with_metadata(path: &Path, kind: Kind, metadata: &Metadata) -> Self {
        Self {
            path: path.to_owned(),
            kind,
            mode: metadata.mode() & 0o7777,
            uid: metadata.uid(),
            gid: metadata.gid(),
            modified: Timespec { tv_sec: metadata.mtime(), tv_nsec: metadata.mtime_nsec() },
            is_sparse: metadata.blocks().saturating_mul(512) < metadata.len(),
        }
    }

    /// Returns the length of its content, which only a file has.
    pub fn size(&self) -> u64 {
        if let Kind::File { size } = self.kind { size } else { 0 }
    }
}

impl From<io::Error> for Missed {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::Deleted,
            _ => Self::Unreadable(error.to_string()),
        }
    }
}

/// What a record says.
#[derive(Debug)]
pub(super) enum Item {
    Entry(Entry),
    /// The file of this path is missing. If its bytes precede this record, they are void.
    Missed(PathBuf, Missed),
    End,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Record {
    /// Without any, the record is the last.
    #[prost(oneof = "What", tags = "1, 2, 3, 4, 5, 6")]
    what: Option<What>,
    #[prost(bytes = "vec", tag = "7")]
    path: Vec<u8>,
    #[prost(uint32, tag = "8")]
    mode: u32,
    #[prost(uint32, tag = "9")]
    uid: u32,
    #[prost(uint32, tag = "10")]
    gid: u32,
    #[prost(int64, tag = "11")]
    seconds: i64,
    #[prost(int64, tag = "12")]
    nanoseconds: i64,
    #[prost(bool, tag = "13")]
    is_sparse: bool,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum What {
    #[prost(bool, tag = "1")]
    Directory(bool),
    #[prost(uint64, tag = "2")]
    File(u64),
    #[prost(bytes, tag = "3")]
    Link(Vec<u8>),
    #[prost(bool, tag = "4")]
    Changed(bool),
    #[prost(bool, tag = "5")]
    Deleted(bool),
    #[prost(string, tag = "6")]
    Unreadable(String),
}

impl Record {
    pub(super) fn of_entry(entry: &Entry) -> Self {
        let what = match &entry.kind {
            Kind::Directory => What::Directory(true),
            Kind::File { size } => What::File(*size),
            Kind::Link(target) => What::Link(target.as_os_str().as_bytes().to_vec()),
        };
        Self {
            what: Some(what),
            path: entry.path.as_os_str().as_bytes().to_vec(),
            mode: entry.mode,
            uid: entry.uid,
            gid: entry.gid,
            seconds: entry.modified.tv_sec,
            nanoseconds: entry.modified.tv_nsec,
            is_sparse: entry.is_sparse,
        }
    }

    pub(super) fn of_missed(path: &Path, reason: Missed) -> Self {
        let what = match reason {
            Missed::Changed => What::Changed(true),
            Missed::Deleted => What::Deleted(true),
            Missed::Unreadable(error) => What::Unreadable(error),
        };
        Self { what: Some(what), path: path.as_os_str().as_bytes().to_vec(), ..Self::default() }
    }

    /// Refuses a path that could lead out of the tree.
    pub(super) fn into_item(self) -> io::Result<Item> {
        let Self { what, path, mode, uid, gid, seconds, nanoseconds, is_sparse } = self;
        let path = PathBuf::from(OsString::from_vec(path));
        if !is_plain(&path) {
            return Err(damaged());
        }
        // A trailing slash would make the kernel follow a link.
        let path = path.components().collect();

        let kind = match what {
            Some(What::Directory(_)) => Kind::Directory,
            Some(What::File(size)) => Kind::File { size },
            Some(What::Link(target)) => Kind::Link(OsString::from_vec(target).into()),
            Some(What::Changed(_)) => return Ok(Item::Missed(path, Missed::Changed)),
            Some(What::Deleted(_)) => return Ok(Item::Missed(path, Missed::Deleted)),
            Some(What::Unreadable(why)) => return Ok(Item::Missed(path, Missed::Unreadable(why))),
            None => return Ok(Item::End),
        };
        let modified = Timespec { tv_sec: seconds, tv_nsec: nanoseconds };
        Ok(Item::Entry(Entry { path, kind, mode, uid, gid, modified, is_sparse }))
    }
}
