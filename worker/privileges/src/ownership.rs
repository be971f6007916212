//! Changes who owns a tree of files. An account may control the tree meanwhile, so every entry is
//! reached through the descriptor of its directory, and no link is followed.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::path::Path;

use muster_disk::create_private_dir;
use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid, chownat, fstat, open, openat};
use rustix::io::Errno;

use crate::account::Account;
use crate::view::with_path;

/// Deeper trees are refused, because each level needs a descriptor and a stack frame.
const MAX_DEPTH: usize = 200;

const ENTRY_FLAGS: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// What to change in each entry of a tree.
struct Change {
    uid: Option<Uid>,
    gid: Gid,
    /// Returns the new mode from the old one and from whether the entry is a directory.
    mode: fn(u32, bool) -> u32,
    /// Whether a directory changes before its entries. Otherwise a changed directory is complete.
    is_top_down: bool,
}

/// Gives a tree to an account. Its root changes last.
///
/// # Errors
/// When an entry cannot be changed.
pub fn give(root: &Path, account: &Account) -> io::Result<()> {
    let uid = Some(Uid::from_raw(account.uid));
    let gid = Gid::from_raw(account.gid);
    change_tree(root, &Change { uid, gid, mode: |mode, _| mode & 0o1777, is_top_down: false })
}

/// Gives a tree to root. Afterwards no other account can add, remove or rename an entry.
///
/// # Errors
/// When an entry cannot be changed.
pub fn take(root: &Path) -> io::Result<()> {
    let mode = |mode: u32, _: bool| mode & 0o755;
    change_tree(root, &Change { uid: Some(Uid::ROOT), gid: Gid::ROOT, mode, is_top_down: true })
}

/// Like [`take`], and lets every account read the tree.
///
/// # Errors
/// When an entry cannot be changed.
pub fn publish(root: &Path) -> io::Result<()> {
    let mode = |mode: u32, is_directory: bool| {
        if is_directory || mode & 0o100 != 0 { 0o755 } else { 0o644 }
    };
    change_tree(root, &Change { uid: Some(Uid::ROOT), gid: Gid::ROOT, mode, is_top_down: true })
}

/// Gives a group the same rights in a tree as its owner has, and closes it to others. Its root
/// changes last.
///
/// # Errors
/// When an entry cannot be changed.
pub fn share(root: &Path, group: u32) -> io::Result<()> {
    let mode = |mode: u32, is_directory: bool| {
        let owner = mode & 0o700;
        owner | (owner >> 3) | if is_directory { 0o2000 } else { 0 }
    };
    change_tree(root, &Change { uid: None, gid: Gid::from_raw(group), mode, is_top_down: false })
}

/// Creates a directory in which the members of `group` can add entries, but cannot remove or
/// replace those of root. Its parent must be closed to them.
///
/// # Errors
/// When it cannot be created.
pub fn create_sticky(path: &Path, group: u32) -> io::Result<()> {
    create_private_dir(path)
        .and_then(|()| lchown(path, Some(0), Some(group)))
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o1770)))
        .map_err(|error| with_path(path, error))
}

fn change_tree(root: &Path, change: &Change) -> io::Result<()> {
    let entry = open(root, ENTRY_FLAGS, Mode::empty()).map_err(io::Error::from);
    entry.and_then(|entry| visit(&entry, change, MAX_DEPTH)).map_err(|error| with_path(root, error))
}

fn visit(entry: &OwnedFd, change: &Change, remaining_depth: usize) -> io::Result<()> {
    let stat = fstat(entry)?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    let apply = || -> io::Result<()> {
        chownat(entry, "", change.uid, Some(change.gid), AtFlags::EMPTY_PATH)?;
        let old_mode = stat.st_mode & 0o7777;
        let mode = (change.mode)(old_mode, kind.is_dir());
        // The account may have changed the mode since it was read.
        if kind.is_symlink() || (mode == old_mode && !change.is_top_down) {
            return Ok(());
        }
        let path = format!("/proc/thread-self/fd/{}", entry.as_raw_fd());
        fs::set_permissions(path, Permissions::from_mode(mode))
    };
    if change.is_top_down {
        apply()?;
    }

    if kind.is_dir() {
        let deeper = remaining_depth.checked_sub(1);
        let deeper = deeper.ok_or_else(|| io::Error::other("directories are nested too deeply"))?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        for child in Dir::new(openat(entry, ".", flags, Mode::empty())?)? {
            let child = child?;
            let name = child.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            match openat(entry, name, ENTRY_FLAGS, Mode::empty()) {
                Ok(child) => visit(&child, change, deeper)?,
                Err(Errno::NOENT) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    if change.is_top_down { Ok(()) } else { apply() }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn sharing_reaches_every_entry_and_follows_no_link() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::create_dir_all(path("tree/inner")).unwrap();
        fs::create_dir(path("outside")).unwrap();
        for name in ["tree/inner/file", "outside/file"] {
            fs::write(path(name), "").unwrap();
            fs::set_permissions(path(name), Permissions::from_mode(0o604)).unwrap();
        }
        symlink(path("outside"), path("tree/to-directory")).unwrap();
        symlink(path("outside/file"), path("tree/to-file")).unwrap();

        share(&path("tree"), rustix::process::getegid().as_raw()).unwrap();

        let mode = |name: &str| fs::metadata(path(name)).unwrap().mode() & 0o7777;
        assert_eq!(["tree", "tree/inner", "tree/inner/file"].map(mode), [0o2770, 0o2770, 0o660]);
        assert_eq!(mode("outside/file"), 0o604);
    }
}
