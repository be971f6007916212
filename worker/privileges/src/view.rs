//! A mount namespace in which an account reaches chosen paths below directories that it may not
//! enter.
//!
//! The agent's data directory stays closed to everybody but root. In the namespace, the outermost
//! closed directory of each chosen path is covered by an empty one that holds only the chosen
//! paths. The account loses nothing by this, and the files of its neighbours have no path at all.
//! Each chosen path is a mount of its own, so no hard link can lead into it from elsewhere.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{FileType, Mode, OFlags, fstat, open};
use rustix::io::Errno;

use crate::account::Account;

const NONE: Option<&str> = None;

/// Moves this thread to a new mount namespace in which `account` reaches `paths`. They must not
/// contain links. Missing paths are skipped.
pub(crate) fn enter(account: &Account, paths: &[PathBuf]) -> io::Result<()> {
    unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let mut sources = Vec::new();

    // The set puts a directory before the paths in it.
    for path in paths.iter().collect::<BTreeSet<_>>() {
        match open(path.as_path(), OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) {
            Ok(source) => sources.push((path, source)),
            Err(Errno::NOENT) => {}
            Err(error) => return Err(with_path(path, error.into())),
        }
    }

    let closed: BTreeSet<&Path> = account.access_files(|| {
        sources.iter().filter_map(|(path, _)| outermost_closed(path.as_path())).collect()
    })?;
    for directory in &closed {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("muster"), *directory, Some("tmpfs"), flags, Some("mode=755"))
            .map_err(|error| with_path(directory, error.into()))?;
    }

    // All mount points come first, so that none is created inside a directory of the account.
    for (path, source) in &sources {
        if closed.iter().any(|directory| path.starts_with(directory)) {
            create_mount_point(path, source).map_err(|error| with_path(path, error))?;
        }
    }

    for (path, source) in &sources {
        bind(Path::new(&format!("/proc/thread-self/fd/{}", source.as_raw_fd())), path)?;
    }
    Ok(())
}

/// Covers `/proc`, through which a thread reaches the open files of its process whatever its
/// rights.
pub(crate) fn hide_processes() -> io::Result<()> {
    Ok(mount(Some("muster"), "/proc", Some("tmpfs"), MsFlags::MS_RDONLY, NONE)?)
}

/// Mounts `source`, with the mounts below it, at `target`.
///
/// # Errors
/// As for mount(2).
pub fn bind(source: &Path, target: &Path) -> io::Result<()> {
    mount(Some(source), target, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)
        .map_err(|error| with_path(target, error.into()))
}

/// Returns the outermost directory above `path` that this thread may not enter.
fn outermost_closed(path: &Path) -> Option<&Path> {
    let parents: Vec<&Path> = path.ancestors().skip(1).collect();
    parents.into_iter().rev().find(|parent| fs::metadata(parent.join(".")).is_err())
}

fn create_mount_point(path: &Path, source: &OwnedFd) -> io::Result<()> {
    if FileType::from_raw_mode(fstat(source)?.st_mode).is_dir() {
        return fs::create_dir_all(path);
    }
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    File::create(path).map(drop)
}

pub(crate) fn with_path(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
