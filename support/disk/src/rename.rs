//! Renames that also work on NFS, CephFS and GlusterFS, which refuse the flags of renameat2(2).

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

/// Renames a file, link or directory without replacing anything.
///
/// # Errors
/// [`ErrorKind::AlreadyExists`] if `to` exists.
pub fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    if rename_with(from, to, RenameFlags::NOREPLACE)? {
        return Ok(());
    }
    rename_new_without_flags(from, to)
}

/// Swaps two paths atomically. Returns `false`, and changes nothing, if the file system cannot.
///
/// # Errors
/// If a path is missing or cannot be moved.
pub fn try_exchange(first: &Path, second: &Path) -> io::Result<bool> {
    rename_with(first, second, RenameFlags::EXCHANGE)
}

fn rename_with(from: &Path, to: &Path, flags: RenameFlags) -> io::Result<bool> {
    match renameat_with(CWD, from, CWD, to, flags) {
        Ok(()) => Ok(true),
        Err(Errno::INVAL | Errno::NOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn rename_new_without_flags(from: &Path, to: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(from)?.is_dir() {
        fs::hard_link(from, to)?;
        return fs::remove_file(from);
    }
    if fs::symlink_metadata(to).is_ok() {
        return Err(ErrorKind::AlreadyExists.into());
    }
    // If something has appeared meanwhile, this replaces at most an empty directory.
    fs::rename(from, to).map_err(|error| match error.kind() {
        ErrorKind::DirectoryNotEmpty | ErrorKind::NotADirectory => ErrorKind::AlreadyExists.into(),
        _ => error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_replaced_with_or_without_flags() {
        for rename in [rename_new, rename_new_without_flags] {
            let root = tempfile::tempdir().unwrap();
            let path = |name: &str| root.path().join(name);
            fs::write(path("file"), "1").unwrap();
            fs::create_dir(path("directory")).unwrap();
            std::os::unix::fs::symlink("missing", path("link")).unwrap();
            let names = ["file", "directory", "link"];

            for from in names {
                for to in names.into_iter().filter(|to| *to != from) {
                    let error = rename(&path(from), &path(to)).unwrap_err();
                    assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{from} to {to}");
                }
            }
            for name in names {
                let kind = fs::symlink_metadata(path(name)).unwrap().file_type();
                let new = path(name).with_extension("new");
                rename(&path(name), &new).unwrap();
                assert_eq!(fs::symlink_metadata(new).unwrap().file_type(), kind);
                assert!(fs::symlink_metadata(path(name)).is_err());
            }
        }
    }
}
