//! Reaches the entries of a directory whose path another program may change.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, openat};

/// Opens a directory for reading.
///
/// # Errors
/// It cannot be opened, or the last component of its path is a link.
pub fn open_directory(parent: impl AsFd, path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, path, flags, Mode::empty())?.into())
}

/// Returns a path that leads to a file as long as it is open, whatever takes its name.
pub fn descriptor_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}
