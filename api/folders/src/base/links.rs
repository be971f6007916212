//! Turns the copy of an idle job into a whole tree that shares its unchanged files with a base, and
//! back into one that the job may write to.
//!
//! An account may control the copy, so every entry is reached through the descriptor of its
//! directory, and no link is followed. No step changes a file that the job has written.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, fchown, lchown, symlink};
use std::path::{Path, PathBuf};

use muster_disk::{Touch as _, descriptor_path, open_directory};
use rustix::fs::{CWD, Mode, OFlags, fgetxattr};
use rustix::io::Errno;

use super::Base;
use crate::list::EntryKind;
use crate::store::files_below;

/// Marks a directory of an upper layer that has replaced the one below it.
const OPAQUE: &str = "trusted.overlay.opaque";
/// The former name or path of a directory that was renamed.
const REDIRECT: &str = "trusted.overlay.redirect";
/// Deeper trees are refused, because each level needs a descriptor and a stack frame.
const MAX_DEPTH: usize = 200;

/// An open directory of a copy.
struct Directory {
    file: File,
    /// Its path in the copy.
    path: PathBuf,
}

impl Directory {
    fn open(location: &Path, path: PathBuf) -> io::Result<Self> {
        if path.iter().count() > MAX_DEPTH {
            return Err(io::Error::other("directories are nested too deeply"));
        }
        Ok(Self { file: open_directory(CWD, location)?, path })
    }

    fn child(&self, name: &OsStr) -> io::Result<Self> {
        Self::open(&self.location(name), self.path.join(name))
    }

    fn location(&self, name: &OsStr) -> PathBuf {
        descriptor_path(&self.file).join(name)
    }

    fn entries(&self) -> io::Result<Vec<(OsString, Metadata)>> {
        let entries = fs::read_dir(self.location(OsStr::new(".")))?;
        let described = |entry: fs::DirEntry| Ok((entry.file_name(), entry.metadata()?));
        entries.map(|entry| described(entry?)).collect()
    }

    fn attribute(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let mut value = vec![0; 4096];
        match fgetxattr(&self.file, name, &mut value[..]) {
            Ok(length) => Ok(Some(value[..length].to_vec())),
            Err(Errno::NODATA) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Visits all entries but directories. A directory that cannot be read has no links to a base.
    fn visit(
        &self,
        visitor: &mut impl FnMut(&Self, &OsStr, &Metadata) -> io::Result<()>,
    ) -> io::Result<()> {
        let is_closed = |error: &io::Error| error.kind() == ErrorKind::PermissionDenied;
        let entries = match self.entries() {
            Err(error) if is_closed(&error) => return Ok(()),
            entries => entries?,
        };
        for (name, metadata) in entries {
            if !metadata.is_dir() {
                visitor(self, &name, &metadata)?;
                continue;
            }
            match self.child(&name) {
                Err(error) if is_closed(&error) => {}
                child => child?.visit(visitor)?,
            }
        }
        Ok(())
    }
}

/// Adds to the upper layer of an overlay what shows through from `base`. It can be repeated until
/// [`remove_whiteouts`] is called. Nothing may write to the overlay afterwards.
///
/// # Errors
/// If an entry cannot be read or created.
pub fn fill_layer(layer: &Path, base: &Path) -> io::Result<()> {
    fill(&Directory::open(layer, PathBuf::new())?, Some(base), base)
}

fn fill(upper: &Directory, lower: Option<&Path>, base: &Path) -> io::Result<()> {
    for entry in lower.map(fs::read_dir).transpose()?.into_iter().flatten() {
        let entry = entry?;
        match recreate(&entry, upper) {
            // The job has changed or deleted it.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created?,
        }
    }

    for (name, _) in upper.entries()?.iter().filter(|(_, metadata)| metadata.is_dir()) {
        let child = upper.child(name)?;
        let redirect = child.attribute(REDIRECT)?;
        let origin = Path::new(redirect.as_deref().map_or(&**name, OsStr::from_bytes));
        let below = match origin.strip_prefix("/") {
            _ if child.attribute(OPAQUE)?.as_deref() == Some(b"y") => None,
            Ok(path) => Some(base.join(path)),
            Err(_) => lower.map(|lower| lower.join(origin)),
        };
        let below = below.filter(|path| path.is_dir() && !path.is_symlink());
        fill(&child, below.as_deref(), base)?;
    }
    Ok(())
}

fn recreate(entry: &fs::DirEntry, upper: &Directory) -> io::Result<()> {
    let target = upper.location(&entry.file_name());
    if entry.file_type()?.is_file() {
        return fs::hard_link(entry.path(), target);
    }

    let metadata = entry.metadata()?;
    if metadata.is_dir() {
        rustix::fs::mkdir(&target, Mode::from_raw_mode(metadata.mode()))?;
    } else {
        symlink(fs::read_link(entry.path())?, &target)?;
    }
    lchown(target, Some(metadata.uid()), Some(metadata.gid()))
}

/// Removes the entries with which an upper layer has hidden deleted files.
///
/// # Errors
/// If one cannot be removed.
pub fn remove_whiteouts(layer: &Path) -> io::Result<()> {
    Directory::open(layer, PathBuf::new())?.visit(&mut |directory, name, metadata| {
        if metadata.file_type().is_char_device() && metadata.rdev() == 0 {
            fs::remove_file(directory.location(name))?;
        }
        Ok(())
    })
}

/// Replaces the files of a copy that are as they were unpacked by links to those of the base at
/// `base_path`. `scratch` is a free path on the same file system.
///
/// # Errors
/// If a file cannot be replaced.
pub fn link_unchanged(
    copy: &Path,
    base: &Base<'_>,
    base_path: &Path,
    scratch: &Path,
) -> io::Result<()> {
    Directory::open(copy, PathBuf::new())?.visit(&mut |directory, name, metadata| {
        let path = directory.path.join(name);
        let sent = path.strip_prefix(base.name).ok().and_then(|path| base.list.get(path));
        let Some(EntryKind::File { content, mode }) = sent else { return Ok(()) };

        let location = directory.location(name);
        let is_unchanged = metadata.is_file()
            && metadata.nlink() == 1
            && metadata.mode() & 0o7777 == *mode
            && content.stamp_of(metadata).is_some()
            && content.is_in(&location);
        if is_unchanged {
            let _ = fs::remove_file(scratch);
            fs::hard_link(base_path.join(&path), scratch)?;
            fs::rename(scratch, location)?;
        }
        Ok(())
    })
}

/// Replaces the links of a copy to `base` by files of its own. `scratch` is a free path on the same
/// file system.
///
/// # Errors
/// If a file cannot be copied.
pub fn unlink_from_base(copy: &Path, base: &Path, scratch: &Path) -> io::Result<()> {
    let files = files_below(base).into_iter();
    let inodes: HashSet<u64> =
        files.filter_map(|(path, _)| Some(fs::symlink_metadata(path).ok()?.ino())).collect();

    Directory::open(copy, PathBuf::new())?.visit(&mut |directory, name, metadata| {
        // If the base was deleted, any link may lead to the copy of another job.
        let is_shared = inodes.is_empty() || inodes.contains(&metadata.ino());
        if !metadata.is_file() || metadata.nlink() == 1 || !is_shared {
            return Ok(());
        }

        let location = directory.location(name);
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut shared = File::from(rustix::fs::open(&location, flags, Mode::empty())?);
        let metadata = shared.metadata()?;
        // A leftover may be a link to the base.
        let _ = fs::remove_file(scratch);
        let mut own = File::create_new(scratch)?;
        io::copy(&mut shared, &mut own)?;
        fchown(&own, Some(metadata.uid()), Some(metadata.gid()))?;
        own.set_permissions(metadata.permissions())?;
        own.touch(metadata.modified()?)?;
        fs::rename(scratch, location)
    })
}
