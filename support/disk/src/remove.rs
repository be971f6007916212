//! Deletes a tree of any depth. `fs::remove_dir_all` needs a stack frame and a descriptor for each
//! level, so a job could end the process that cleans up after it.

use std::ffi::CString;
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, Stat, fstat, openat, unlinkat};
use rustix::io::Errno;
use rustix::path::Arg;

/// Deletes a file, a link or a directory, if it exists, with any directories in it that are closed
/// to their owner. Follows no link, also if the tree changes meanwhile.
///
/// # Errors
/// If an entry cannot be deleted. The others are deleted even so.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let emptied = match open_directory(CWD, path) {
        Err(Errno::NOTDIR) => return Ok(unless_gone(unlinkat(CWD, path, AtFlags::empty()))?),
        opened => unless_gone(opened.and_then(empty)),
    };
    // An empty directory can be removed without the right to list it.
    let removed = unless_gone(unlinkat(CWD, path, AtFlags::REMOVEDIR));
    Ok(removed.map_err(|error| emptied.err().unwrap_or(error))?)
}

/// A directory that is being emptied.
struct Level {
    name: CString,
    stat: Stat,
    remaining: Vec<CString>,
}

impl Level {
    fn read(directory: &OwnedFd, name: CString) -> Result<Self, Errno> {
        let stat = fstat(directory)?;
        // Images and volumes have directories that even their owner cannot write.
        if stat.st_mode & 0o700 != 0o700 {
            let path = format!("/proc/thread-self/fd/{}", directory.as_raw_fd());
            let _ = fs::set_permissions(path, Permissions::from_mode(0o700));
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let listing = Dir::new(openat(directory, ".", flags, Mode::empty())?)?;
        let names = listing.map(|entry| entry.map(|entry| entry.file_name().to_owned()));
        let mut remaining = names.collect::<Result<Vec<_>, _>>()?;
        remaining.retain(|name| ![c".", c".."].contains(&name.as_c_str()));
        Ok(Self { name, stat, remaining })
    }
}

/// Deletes the entries of a directory. Only the innermost level is open.
fn empty(mut directory: OwnedFd) -> Result<(), Errno> {
    let mut outcome = Ok(());
    let mut level = Level::read(&directory, CString::default())?;
    let mut parents = Vec::new();
    loop {
        let step = if let Some(name) = level.remaining.pop() {
            unlinkat(&directory, &*name, AtFlags::empty()).or_else(|error| {
                let child = open_directory(&directory, &*name).map_err(|other| match other {
                    Errno::NOTDIR => error,
                    _ => other,
                })?;
                if let Ok(inner) = Level::read(&child, name.clone()) {
                    parents.push(std::mem::replace(&mut level, inner));
                    directory = child;
                    return Ok(());
                }
                // It may be empty.
                unlinkat(&directory, &*name, AtFlags::REMOVEDIR)
            })
        } else {
            let Some(parent) = parents.pop() else { return outcome };
            directory = open_directory(&directory, "..")?;
            let stat = fstat(&directory)?;
            // Somebody has moved the directory, perhaps out of the tree.
            if (stat.st_dev, stat.st_ino) != (parent.stat.st_dev, parent.stat.st_ino) {
                return Err(Errno::STALE);
            }
            let emptied = std::mem::replace(&mut level, parent);
            unlinkat(&directory, &*emptied.name, AtFlags::REMOVEDIR)
        };
        outcome = outcome.and(unless_gone(step));
    }
}

/// Fails with `NOTDIR` for a link.
fn open_directory(parent: impl AsFd, name: impl Arg) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty())
}

fn unless_gone(result: Result<(), Errno>) -> Result<(), Errno> {
    if result == Err(Errno::NOENT) { Ok(()) } else { result }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::walk::tests::nest;

    #[test]
    fn a_tree_of_any_depth_is_removed_with_a_small_stack() {
        let root = tempfile::tempdir().unwrap();
        nest(root.path(), "d", 5000);
        let top = root.path().join("d");
        let thread = std::thread::Builder::new().stack_size(64 << 10);
        thread.spawn(move || remove_tree(&top)).unwrap().join().unwrap().unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[test]
    fn closed_directories_are_removed_and_the_targets_of_links_stay() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for folder in ["outside", "tree/closed/inner", "tree/read-only"] {
            fs::create_dir_all(path(folder)).unwrap();
            fs::write(path(folder).join("file"), "").unwrap();
        }
        for link in ["link", "tree/closed/link"] {
            symlink(path("outside"), path(link)).unwrap();
        }
        for (folder, mode) in [("tree/closed", 0), ("tree/read-only", 0o500), ("tree", 0o100)] {
            fs::set_permissions(path(folder), Permissions::from_mode(mode)).unwrap();
        }

        for name in ["tree", "link", "missing"] {
            remove_tree(&path(name)).unwrap();
            assert!(path(name).symlink_metadata().is_err(), "{name}");
        }
        assert!(path("outside/file").exists());
    }
}
