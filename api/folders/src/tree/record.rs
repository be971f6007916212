//! The encoding of a tree. A directory is the records of its entries, and then an end record with
//! its own attributes.

use std::ffi::OsString;
use std::fs::Metadata;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;

use prost::Message as _;

/// A name and the target of a link fit with room to spare.
const MAX_RECORD_BYTES: usize = 16 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Kind {
    /// Ends the current directory.
    End = 0,
    /// Starts a directory.
    Directory = 1,
    /// The file's bytes follow the record.
    File = 2,
    Link = 3,
    /// The verdicts in a stream of chosen files. The name of `Whole` is the file's digest, and that
    /// of `Unreadable` is the error.
    Whole = 4,
    Changed = 5,
    Deleted = 6,
    Unreadable = 7,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Record {
    #[prost(enumeration = "Kind", tag = "1")]
    pub(super) kind: i32,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) name: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub(super) mode: u32,
    #[prost(uint32, tag = "4")]
    pub(super) uid: u32,
    #[prost(uint32, tag = "5")]
    pub(super) gid: u32,
    #[prost(int64, tag = "6")]
    pub(super) modified_seconds: i64,
    #[prost(int64, tag = "7")]
    pub(super) modified_nanoseconds: i64,
    #[prost(uint64, tag = "8")]
    pub(super) size: u64,
    #[prost(bytes = "vec", tag = "9")]
    pub(super) target: Vec<u8>,
}

impl Record {
    pub(super) fn new(kind: Kind, name: &[u8], metadata: &Metadata) -> Self {
        Self {
            kind: kind.into(),
            name: name.to_vec(),
            mode: metadata.mode(),
            uid: metadata.uid(),
            gid: metadata.gid(),
            modified_seconds: metadata.mtime(),
            modified_nanoseconds: metadata.mtime_nsec(),
            size: if kind == Kind::File { metadata.len() } else { 0 },
            target: Vec::new(),
        }
    }

    pub(super) fn of(kind: Kind) -> Self {
        Self { kind: kind.into(), ..Self::default() }
    }

    pub(super) fn append_to(&self, buffer: &mut Vec<u8>) {
        let bytes = self.encode_to_vec();
        buffer.extend((bytes.len() as u32).to_le_bytes());
        buffer.extend(bytes);
    }

    pub(super) fn read(input: &mut impl Read) -> io::Result<Self> {
        let mut length = [0; 4];
        input.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length) as usize;
        if length > MAX_RECORD_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }

        let mut bytes = vec![0; length];
        input.read_exact(&mut bytes)?;
        Self::decode(&bytes[..]).map_err(|_| io::ErrorKind::InvalidData.into())
    }

    /// Returns the name, unless it could lead to another directory.
    pub(super) fn file_name(&self) -> io::Result<OsString> {
        if matches!(&self.name[..], b"" | b"." | b"..") || self.name.contains(&b'/') {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(OsString::from_vec(self.name.clone()))
    }
}
