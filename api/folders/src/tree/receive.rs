//! Writes a stream to a hidden directory, and moves that into place once it is complete.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead as _, ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use muster_blobs::Chunks;
use muster_disk::{Durability, open_directory};
use prost::bytes::Bytes;
use rustix::fs::{AtFlags, CWD, Gid, Mode, OFlags, Timespec, Timestamps, Uid};
use rustix::io::Errno;
use tokio::time::timeout;
use xxhash_rust::xxh3::Xxh3;

use super::chunks::{ChunkReader, read_stream};
use super::record::{Kind, Record};
use super::{Error, MAX_DEPTH, too_deep};

/// How long a source may be silent. A machine that loses its power does not close its connections.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A copy has no set-user-ID or set-group-ID programs.
const FILE_MODE_MASK: u32 = 0o777;
const DIRECTORY_MODE_MASK: u32 = 0o3777;
/// With these bits, every account can list and enter a directory.
const PUBLIC_MODE: u32 = 0o055;
/// The rights of a directory's group and of all others.
const NON_OWNER_MODE: u32 = 0o077;

/// Which owner and mode a directory gets that several streams have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overlap {
    /// Those of the last stream.
    Last,
    /// Those that keep the entries of each stream from the accounts that could not reach them. The
    /// transfer fails if there are none. This applies only to root, which keeps owners.
    Strictest,
}

/// What has been received.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    pub files: u64,
    pub bytes: u64,
    /// One of the links that lead out of the tree, and its target.
    pub outward_link: Option<(PathBuf, PathBuf)>,
}

/// A tree that is not in place yet. It is deleted when this is dropped.
#[derive(Debug)]
pub struct Staging {
    path: PathBuf,
    target: PathBuf,
    summary: Summary,
    overlap: Overlap,
    /// Whether a stream has been received.
    has_tree: bool,
}

impl Staging {
    /// Creates a hidden directory next to `target`, and deletes those that a killed process has
    /// left there. So only one may exist for a target at a time. Blocks.
    ///
    /// # Errors
    /// If the parent of `target` does not exist or is not writable.
    pub fn new(target: &Path) -> Result<Self, Error> {
        let (Some(parent), Some(name)) = (target.parent(), target.file_name()) else {
            return Err(Error::io(target)(ErrorKind::InvalidInput.into()));
        };
        let prefix = format!(".{}.partial-", name.display());
        for entry in fs::read_dir(parent).map_err(Error::io(parent))?.flatten() {
            if entry.file_name().as_bytes().starts_with(prefix.as_bytes()) {
                let _ = muster_disk::remove_tree(&entry.path());
            }
        }

        let mut builder = tempfile::Builder::new();
        builder.prefix(&prefix).permissions(Permissions::from_mode(0o700));
        let path = builder.tempdir_in(parent).map_err(Error::io(parent))?.keep();
        Ok(Self {
            path,
            target: target.to_owned(),
            summary: Summary::default(),
            overlap: Overlap::Last,
            has_tree: false,
        })
    }

    /// Sets the rule for directories that several streams have.
    #[must_use]
    pub fn with_overlap(mut self, overlap: Overlap) -> Self {
        self.overlap = overlap;
        self
    }

    /// Adds the tree in a stream. Of entries with the same path, the earlier one stays.
    ///
    /// # Errors
    /// If the stream breaks, is damaged, or cannot be written.
    pub async fn receive(self, chunks: Chunks) -> Result<Self, Error> {
        // The thread owns the directory, so that it is deleted only after the last write.
        read_stream(verified(chunks), move |input| self.write(input)).await?
    }

    fn write(mut self, input: &mut ChunkReader) -> Result<Self, Error> {
        let mut writer = Writer {
            input,
            summary: &mut self.summary,
            path: PathBuf::new(),
            keeps_owners: rustix::process::geteuid().is_root(),
            overlap: self.overlap,
        };
        let root = open_directory(CWD, &self.path).map_err(Error::io(&self.path))?;
        if let Err(source) = writer.write_entries(&root, self.has_tree, 0) {
            return Err(match source.kind() {
                ErrorKind::UnexpectedEof => Error::Incomplete,
                ErrorKind::InvalidData => Error::Damaged,
                _ => Error::Io { path: self.target.join(writer.path), source },
            });
        }
        // The digest is checked at the end of the stream, so this must wait for it.
        if !writer.input.fill_buf().is_ok_and(<[u8]>::is_empty) {
            return Err(Error::Damaged);
        }
        self.has_tree = true;
        Ok(self)
    }

    /// Moves the tree to its target, which must be missing or an empty directory. Blocks.
    ///
    /// # Errors
    /// If the target has files, or the file system fails.
    pub fn commit(self, durability: Durability) -> Result<Summary, Error> {
        let sync = |path: &Path| match durability {
            Durability::Synced => File::open(path).and_then(|file| Ok(rustix::fs::syncfs(file)?)),
            Durability::Buffered => Ok(()),
        };
        let parent = self.target.parent().unwrap_or(&self.target);
        let moved = sync(parent).and_then(|()| fs::rename(&self.path, &self.target));
        moved.and_then(|()| sync(parent)).map_err(Error::io(&self.target))?;
        Ok(self.summary.clone())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // Nothing is left here after a commit.
        let _ = muster_disk::remove_tree(&self.path);
    }
}

/// Returns the data of a stream, followed by an error unless it ends with their digest.
fn verified(chunks: Chunks) -> impl Stream<Item = Result<Bytes, Error>> {
    stream::try_unfold((chunks, Box::new(Xxh3::new())), |(mut chunks, mut hasher)| async move {
        let next = timeout(STALL_TIMEOUT, chunks.next()).await.or(Err(Error::Stalled))?;
        let chunk = next.ok_or(Error::Incomplete)??;
        if chunk.digest.is_empty() {
            hasher.update(&chunk.data);
            Ok(Some((chunk.data, (chunks, hasher))))
        } else if chunk.digest == hasher.digest128().to_be_bytes() {
            Ok(None)
        } else {
            Err(Error::Damaged)
        }
    })
}

struct Writer<'s> {
    input: &'s mut ChunkReader,
    summary: &'s mut Summary,
    /// The entry that is being written, relative to the tree.
    path: PathBuf,
    keeps_owners: bool,
    overlap: Overlap,
}

impl Writer<'_> {
    /// `existed` is whether an earlier stream has the directory too.
    fn write_entries(&mut self, directory: &File, existed: bool, depth: usize) -> io::Result<()> {
        if depth > MAX_DEPTH {
            return Err(too_deep());
        }
        let is_protected = existed && self.keeps_owners && self.overlap == Overlap::Strictest;
        let earlier = is_protected.then(|| directory.metadata()).transpose()?;
        // An earlier stream may have made it read-only.
        directory.set_permissions(Permissions::from_mode(0o700))?;
        loop {
            let record = Record::read(self.input)?;
            let kind = Kind::try_from(record.kind).or(Err(ErrorKind::InvalidData))?;
            if kind == Kind::End {
                let record = match &earlier {
                    Some(earlier) => strictest(Record::new(Kind::End, b"", earlier), record)?,
                    None => record,
                };
                return self.set_attributes(directory, &record, DIRECTORY_MODE_MASK);
            }

            let name = record.file_name()?;
            self.path.push(&name);
            if kind == Kind::Directory {
                let existed = match rustix::fs::mkdirat(directory, &name, Mode::RWXU) {
                    Ok(()) => false,
                    Err(Errno::EXIST) => true,
                    Err(error) => return Err(error.into()),
                };
                self.write_entries(&open_directory(directory, name.as_ref())?, existed, depth + 1)?;
            } else if kind == Kind::File {
                self.write_file(directory, &name, &record)?;
            } else if kind == Kind::Link {
                self.write_link(directory, &name, &record, depth)?;
            } else {
                return Err(ErrorKind::InvalidData.into());
            }
            self.path.pop();
        }
    }

    fn write_file(&mut self, parent: &File, name: &OsString, record: &Record) -> io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = match rustix::fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR) {
            Ok(file) => Some(File::from(file)),
            Err(Errno::EXIST) => None,
            Err(error) => return Err(error.into()),
        };

        let mut remaining = record.size;
        while remaining > 0 {
            let data = self.input.fill_buf()?;
            if data.is_empty() {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let length = remaining.min(data.len() as u64) as usize;
            if let Some(file) = &mut file {
                file.write_all(&data[..length])?;
            }
            self.input.consume(length);
            remaining -= length as u64;
        }

        let Some(file) = file else { return Ok(()) };
        self.summary.files += 1;
        self.summary.bytes += record.size;
        self.set_attributes(&file, record, FILE_MODE_MASK)
    }

    fn write_link(
        &mut self,
        parent: &File,
        name: &OsString,
        record: &Record,
        depth: usize,
    ) -> io::Result<()> {
        let target = Path::new(OsStr::from_bytes(&record.target));
        match rustix::fs::symlinkat(target, parent, name) {
            Err(Errno::EXIST) => return Ok(()),
            created => created?,
        }
        if self.summary.outward_link.is_none() && leads_out(target, depth) {
            self.summary.outward_link = Some((self.path.clone(), target.to_owned()));
        }

        if self.keeps_owners {
            let uid = Uid::from_raw_unchecked(record.uid);
            let gid = Gid::from_raw_unchecked(record.gid);
            rustix::fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    }

    fn set_attributes(&self, file: &File, record: &Record, mode_mask: u32) -> io::Result<()> {
        if self.keeps_owners {
            fchown(file, Some(record.uid), Some(record.gid))?;
        }
        file.set_permissions(Permissions::from_mode(record.mode & mode_mask))?;

        let time =
            Timespec { tv_sec: record.modified_seconds, tv_nsec: record.modified_nanoseconds };
        Ok(rustix::fs::futimens(file, &Timestamps { last_access: time, last_modification: time })?)
    }
}

/// Returns the attributes of a directory that has the entries of two. See [`Overlap::Strictest`].
fn strictest(earlier: Record, later: Record) -> io::Result<Record> {
    let is_public = |mode: u32| mode & PUBLIC_MODE == PUBLIC_MODE;
    if is_public(earlier.mode) {
        Ok(later)
    } else if is_public(later.mode) {
        Ok(earlier)
    } else if earlier.uid == later.uid {
        let granted = if earlier.gid == later.gid { earlier.mode } else { 0 };
        Ok(Record { mode: later.mode & (granted | !NON_OWNER_MODE), ..later })
    } else {
        let message = format!(
            "it is private to the Unix account {} on one node and to {} on another, so its parts \
             cannot be merged",
            earlier.uid, later.uid
        );
        Err(io::Error::new(ErrorKind::PermissionDenied, message))
    }
}

/// Returns whether the target of a link that is `depth` directories below the root leaves the tree.
fn leads_out(target: &Path, mut depth: usize) -> bool {
    for component in target.components() {
        match component {
            Component::Normal(_) => depth += 1,
            Component::CurDir => {}
            Component::ParentDir if depth > 0 => depth -= 1,
            _ => return true,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merged_directory_is_as_private_as_its_parts() {
        for (parts, expected) in [
            ([(1, 1, 0o700), (2, 2, 0o755)], Some((1, 0o700))),
            ([(1, 1, 0o755), (2, 2, 0o700)], Some((2, 0o700))),
            ([(1, 1, 0o755), (2, 2, 0o775)], Some((2, 0o775))),
            ([(1, 1, 0o700), (1, 1, 0o770)], Some((1, 0o700))),
            ([(1, 1, 0o2770), (1, 1, 0o2770)], Some((1, 0o2770))),
            ([(1, 1, 0o770), (1, 2, 0o770)], Some((1, 0o700))),
            ([(1, 1, 0o700), (2, 1, 0o700)], None),
        ] {
            let [earlier, later] =
                parts.map(|(uid, gid, mode)| Record { uid, gid, mode, ..Record::default() });
            let merged = strictest(earlier, later).ok().map(|it| (it.uid, it.mode));
            assert_eq!(merged, expected, "{parts:?}");
        }
    }
}
