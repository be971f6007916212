//! Puts downloaded files into place.
//!
//! A job chooses the names and links that arrive. So a link that a download has brought is never
//! followed. Such links have a modification time that was set, which tells them from the user's
//! own.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Seek as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_disk::Touch as _;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use tempfile::TempDir;

use super::with_path;
use crate::tree::Attributes;

const PREFIX: &str = ".muster-cp-";
/// A directory of this age was left by a command that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);
const BUFFER_BYTES: usize = 256 << 10;
/// What a hole in a file reads as.
static ZEROS: [u8; BUFFER_BYTES] = [0; BUFFER_BYTES];

/// A hidden directory in which a download is assembled. It is deleted on drop.
#[derive(Debug)]
pub struct StagingDirectory(TempDir);

/// What happens to a directory whose place in the destination is taken by a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Links {
    Refuse,
    /// It is merged into the directory to which a link of the user leads.
    FollowOwn,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Check,
    Move,
}

impl StagingDirectory {
    /// Creates one on the file system of `destination`, which is an absolute path.
    ///
    /// # Errors
    /// If the destination cannot be written.
    pub fn new(destination: &Path) -> io::Result<Self> {
        let is_directory = destination.symlink_metadata().is_ok_and(|found| found.is_dir());
        let parent = match destination.parent() {
            Some(parent) if !is_directory => parent,
            _ => destination,
        };
        fs::create_dir_all(parent).map_err(with_path(parent))?;
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            if !entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
                continue;
            }
            let age = entry.metadata().ok().and_then(|found| found.modified().ok()?.elapsed().ok());
            if age > Some(ABANDONED_AFTER) {
                let _ = muster_disk::remove_tree(&entry.path());
            }
        }
        TempDir::with_prefix_in(PREFIX, parent).map(Self).map_err(with_path(parent))
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Moves the directory's one entry to the destination. Directories are merged.
    ///
    /// # Errors
    /// If a file would replace a directory, or the reverse. Nothing is changed then.
    pub fn commit(self, destination: &Path) -> io::Result<()> {
        self.commit_with(Links::Refuse, destination)
    }

    pub(super) fn commit_with(self, links: Links, destination: &Path) -> io::Result<()> {
        let entries: Vec<_> = fs::read_dir(self.path())?.collect::<io::Result<_>>()?;
        let [entry] = &entries[..] else {
            return Err(io::Error::other("the source is neither a file nor a directory"));
        };
        merge(Pass::Check, links, &entry.path(), destination)?;
        merge(Pass::Move, links, &entry.path(), destination)
    }
}

fn merge(pass: Pass, links: Links, from: &Path, to: &Path) -> io::Result<()> {
    let is_directory = fs::symlink_metadata(from)?.is_dir();
    let mut existing = fs::symlink_metadata(to).ok();

    let is_link = existing.as_ref().is_some_and(fs::Metadata::is_symlink);
    if is_directory
        && is_link
        && links == Links::FollowOwn
        && let Ok(target) = fs::metadata(to)
    {
        if passes_downloaded_link(to)? {
            return Err(io::Error::other(format!(
                "{} leads through a link that a copy or an archive has brought, and the job has a \
                 directory there; delete the link, or create it again with `ln -sfn` to have it \
                 followed",
                to.display()
            )));
        }
        existing = Some(target);
    }

    let onto_directory = existing.map(|existing| existing.is_dir());
    let conflict = match (is_directory, onto_directory) {
        (true, Some(true)) => {
            // An entry below may replace the link itself.
            let to = if is_link { fs::canonicalize(to)? } else { to.to_owned() };
            for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
                merge(pass, links, &entry.path(), &to.join(entry.file_name()))?;
            }
            return Ok(());
        }
        (true, Some(false)) => "a file or a link, which a directory cannot replace",
        (false, Some(true)) => "a directory, which a file cannot replace",
        _ if pass == Pass::Check => return Ok(()),
        _ => return move_entry(from, to).map_err(with_path(to)),
    };
    Err(io::Error::other(format!("{} is {conflict}", to.display())))
}

/// Renames an entry. On another file system, it is first copied to a place beside its target.
fn move_entry(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            let staging = StagingDirectory::new(to)?;
            let copy = staging.path().join("data");
            copy_entry(from, &copy)?;
            fs::rename(copy, to)
        }
        renamed => renamed,
    }
}

fn copy_entry(from: &Path, to: &Path) -> io::Result<()> {
    let directories = muster_disk::copy_tree(from, to, |entry, target| {
        if entry.metadata.is_symlink() {
            symlink(fs::read_link(&entry.path)?, target)?;
            return mark_downloaded_link(target);
        }
        fs::copy(&entry.path, target)?;
        File::open(target)?.touch(entry.metadata.modified()?)
    })?;
    directories.into_iter().rev().try_for_each(|(path, mode)| fs::set_permissions(path, mode))
}

/// Whether the way to an existing path leads through a link that a download has brought.
fn passes_downloaded_link(path: &Path) -> io::Result<bool> {
    let mut prefix = PathBuf::new();
    for component in path.components() {
        let parent = prefix.clone();
        prefix.push(component);
        let found = fs::symlink_metadata(&prefix)?;
        if !found.is_symlink() {
            continue;
        }
        if is_downloaded(&found) || passes_downloaded_link(&parent.join(fs::read_link(&prefix)?))? {
            return Ok(true);
        }
        // The links so far need no second check.
        prefix = fs::canonicalize(&prefix)?;
    }
    Ok(false)
}

/// Whether a link was marked, or was unpacked from an archive. Archives have times in whole
/// seconds. So do some file systems, but there a link that was created in place has never changed
/// since.
pub fn is_downloaded(link: &fs::Metadata) -> bool {
    link.mtime_nsec() == 0 && (link.mtime() != link.ctime() || link.ctime_nsec() != 0)
}

/// Marks a link so that no later download follows it.
///
/// # Errors
/// If its time cannot be set.
pub fn mark_downloaded_link(path: &Path) -> io::Result<()> {
    // With a trailing slash, the path would mean the link's target.
    let path: PathBuf = path.components().collect();
    let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
    let times = Timestamps { last_access: zero, last_modification: zero };
    Ok(rustix::fs::utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Creates a file. Long runs of zeros become holes. `on_bytes` gets the length of each write.
pub(super) fn create_file(
    path: &Path,
    attributes: Attributes,
    content: &mut dyn Read,
    on_bytes: &dyn Fn(usize),
) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    let mut buffer = vec![0; attributes.size.min(BUFFER_BYTES as u64) as usize];
    let mut remaining = attributes.size;
    while remaining > 0 {
        let piece = &mut buffer[..remaining.min(BUFFER_BYTES as u64) as usize];
        content.read_exact(piece).map_err(|_| io::Error::from(ErrorKind::UnexpectedEof))?;
        remaining -= piece.len() as u64;
        if remaining > 0 && *piece == ZEROS {
            file.seek_relative(BUFFER_BYTES as i64)?;
        } else {
            file.write_all(piece)?;
        }
        on_bytes(piece.len());
    }

    file.set_permissions(Permissions::from_mode(attributes.mode))?;
    let time =
        Timespec { tv_sec: attributes.modified_seconds, tv_nsec: attributes.modified_nanoseconds };
    Ok(rustix::fs::futimens(file, &Timestamps { last_access: time, last_modification: time })?)
}
