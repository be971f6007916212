//! The hidden directory in which a tree is assembled, before it is moved into place.

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use muster_blobs::Chunks;
use muster_disk::{Durability, LockedFile, human_size, open_directory};
use rustix::fs::{CWD, Mode, OFlags};

use super::chunks::{read_stream, with_stall_timeout};
use super::destination::{self, Links};
use super::receive::{OnBytes, Overlap, Purpose, Receiver, Summary, TOP};
use super::{Error, STALL_TIMEOUT};
use crate::outputs::with_path;

const PREFIX: &str = ".muster-cp-";
/// The file in a hidden directory that its process keeps locked.
const LOCK_FILE: &str = "lock";
/// A hidden directory without a lock counts as abandoned at this age. Those of uploads have none,
/// nor do those on a file system without locks.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);
/// The types of ext4, XFS and tmpfs. Others may compress, or only estimate their free space.
const EXACT_FILE_SYSTEMS: [rustix::fs::FsWord; 3] = [0xEF53, 0x5846_5342, 0x0102_1994];

/// A tree that is not in place yet. It is deleted when this is dropped, or else by the next one
/// that is created in the same directory. All methods but [`Self::receive`] block.
pub struct Staging {
    path: PathBuf,
    receiver: Arc<Receiver>,
    lock: Option<LockedFile>,
}

impl Staging {
    /// Prepares a node's copy of a directory, for [`Self::commit`].
    ///
    /// # Errors
    /// If the parent of `target` does not exist or is not writable.
    pub fn new(target: &Path, overlap: Overlap) -> Result<Self, Error> {
        let parent = target.parent().ok_or(io::Error::from(ErrorKind::InvalidInput))?;
        Ok(Self::create(parent, target, Purpose::Copy(overlap)).map_err(with_path(parent))?)
    }

    /// Prepares a download to an absolute path, for [`Self::merge`].
    ///
    /// # Errors
    /// If the destination cannot be written.
    pub fn for_download(destination: &Path, on_bytes: OnBytes) -> io::Result<Self> {
        // A directory may be a file system of its own, or the only place that the user can write.
        let is_directory = destination.symlink_metadata().is_ok_and(|found| found.is_dir());
        let parent = match destination.parent() {
            Some(parent) if !is_directory => parent,
            _ => destination,
        };
        fs::create_dir_all(parent)
            .and_then(|()| Self::create(parent, destination, Purpose::Download(on_bytes)))
            .map_err(with_path(parent))
    }

    fn create(parent: &Path, destination: &Path, purpose: Purpose) -> io::Result<Self> {
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
                // It may belong to another user.
                let _ = remove_if_abandoned(&entry.path());
            }
        }

        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX).permissions(Permissions::from_mode(0o700));
        let path = builder.tempdir_in(parent)?.keep();
        let directory = open_directory(CWD, &path)?;
        let lock = take_lock(&directory).ok();
        let receiver = Arc::new(Receiver::new(directory, destination.to_owned(), purpose));
        Ok(Self { path, receiver, lock })
    }

    /// Returns the writer of its entries.
    pub fn receiver(&self) -> Arc<Receiver> {
        Arc::clone(&self.receiver)
    }

    /// Returns the path that the top of the tree has until it is moved.
    pub fn top(&self) -> PathBuf {
        self.path.join(TOP)
    }

    /// Adds the tree that another node sends. Of entries with the same path, that of the earlier
    /// tree stays.
    ///
    /// # Errors
    /// If the stream breaks, is damaged, or cannot be written.
    pub async fn receive(self, chunks: Chunks) -> Result<Self, Error> {
        let data = chunks.map_ok(|chunk| chunk.data).map_err(Error::from);
        let data = with_stall_timeout(data, STALL_TIMEOUT, || Error::Stalled);
        // The thread owns the directory, so that it is deleted only after the last write.
        read_stream(data, move |input| match self.receiver.read(input) {
            Ok(()) => Ok(self),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(Error::Incomplete),
            Err(error) => Err(error.downcast().unwrap_or_else(Error::Io)),
        })
        .await?
    }

    /// Moves the tree to its target, which must be missing or an empty directory.
    ///
    /// # Errors
    /// If the target has files, or the file system fails.
    pub fn commit(self, durability: Durability) -> Result<Summary, Error> {
        let Receiver { directory, destination, .. } = &*self.receiver;
        let sync = || match durability {
            Durability::Synced => rustix::fs::syncfs(directory).map_err(io::Error::from),
            Durability::Buffered => Ok(()),
        };
        let rename = || -> io::Result<()> {
            sync()?;
            self.require_directory()?;
            Ok(rustix::fs::renameat(directory, TOP, CWD, destination)?)
        };
        // Only a directory can be the top of a copy.
        open_directory(directory, Path::new(TOP)).map_err(with_path(destination))?;
        self.receiver.seal(rename).and_then(|()| sync()).map_err(with_path(destination))?;
        Ok(self.receiver.state().summary.clone())
    }

    /// Moves the tree to its destination. Directories are merged, and files are replaced.
    ///
    /// # Errors
    /// If a file would replace a directory, or the reverse. Nothing is changed then.
    pub fn merge(self) -> io::Result<Summary> {
        self.merge_with(Links::Refuse)
    }

    pub(crate) fn merge_with(self, links: Links) -> io::Result<Summary> {
        if self.is_empty()? {
            return Err(io::Error::other("the source is neither a file nor a directory"));
        }
        self.receiver.seal(|| Ok(()))?;
        destination::merge_into(links, &self.top(), &self.receiver.destination)?;
        Ok(self.receiver.state().summary.clone())
    }

    /// Returns whether no entry has been received. Fails if they have been deleted.
    pub(crate) fn is_empty(&self) -> io::Result<bool> {
        let top = muster_disk::metadata_optional(&self.top())?;
        self.require_directory()?;
        Ok(top.is_none())
    }

    /// Fails if the hidden directory is gone, as after [`remove_if_abandoned`] on another machine.
    fn require_directory(&self) -> io::Result<()> {
        if muster_disk::metadata_optional(&self.path)?.is_some() {
            return Ok(());
        }
        let path = self.path.display();
        Err(io::Error::other(format!("{path} was deleted during the copy; try again")))
    }
}

impl Receiver {
    /// Adds all entries of a stream.
    ///
    /// # Errors
    /// As [`read`](super::read) and [`Self::add`].
    pub fn read(&self, input: &mut dyn BufRead) -> io::Result<()> {
        super::read(input, |entry, content| self.add(entry, content))?;
        self.state().has_tree = true;
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // Threads may still hold the receiver.
        self.receiver.state().is_discarded = true;
        // The lock goes last, so that the next copy finishes this if the process is killed. NFS
        // cannot delete the directory of an open file.
        let _ = muster_disk::remove_tree(&self.top());
        self.lock = None;
        let _ = muster_disk::remove_tree(&self.path);
    }
}

/// Creates the lock of a hidden directory. It gets its name only once it is locked.
fn take_lock(directory: &File) -> io::Result<LockedFile> {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::openat(directory, "new", flags, Mode::RUSR | Mode::WUSR)?);
    file.try_lock()?;
    rustix::fs::renameat(directory, "new", directory, LOCK_FILE)?;
    Ok(LockedFile::new(file))
}

/// Deletes a hidden directory whose process has ended.
fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    let directory = open_directory(CWD, path)?;
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    match rustix::fs::openat(&directory, LOCK_FILE, flags, Mode::empty()) {
        Ok(lock) => File::from(lock).try_lock()?,
        Err(_) if directory.metadata()?.modified()?.elapsed().ok() > Some(ABANDONED_AFTER) => {}
        Err(error) => return Err(error.into()),
    }

    // Some file systems keep locks on each machine. If the process runs on another, the new name
    // makes it fail, instead of delivering what is left.
    let discarded = path.with_extension("old");
    fs::rename(path, &discarded)?;
    muster_disk::remove_tree(&discarded)
}

/// Fails if a copy certainly does not fit on the file system of its destination.
///
/// # Errors
/// Of the kind [`io::ErrorKind::StorageFull`].
pub fn require_room(to: &Path, bytes: u64) -> io::Result<()> {
    let Some(disk) = to.ancestors().find_map(|path| rustix::fs::statfs(path).ok()) else {
        return Ok(());
    };
    // This includes the blocks that are reserved for root. A tmpfs without a limit has no size.
    let free = disk.f_bfree.saturating_mul(disk.f_bsize as u64);
    if bytes <= free || disk.f_blocks == 0 || !EXACT_FILE_SYSTEMS.contains(&disk.f_type) {
        return Ok(());
    }
    let message = format!(
        "No space left: the copy needs {}, and the disk of {} has {} free; copy a part, or choose \
         another destination",
        human_size(bytes),
        to.display(),
        human_size(free)
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_exceeds_the_disk_is_refused() {
        let to = Path::new("/dev/shm/not/yet/there");
        require_room(to, 1).unwrap();
        assert_eq!(require_room(to, u64::MAX).unwrap_err().kind(), io::ErrorKind::StorageFull);
        require_room(Path::new("/proc/other"), u64::MAX).unwrap();
    }
}
