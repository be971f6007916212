//! Opens the sub-path of a volume that a mount names, so that no link leads out of the volume.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{
    AtFlags, Mode, OFlags, ResolveFlags, chmodat, fstat, mkdirat, open as open_path, openat2,
};
use rustix::io::Errno;
use rustix::process::geteuid;

#[derive(Debug)]
pub(super) enum Error {
    /// The path, or a link in it, leads out of the volume.
    Escapes,
    /// A path cannot be opened or created.
    Open(PathBuf, io::Error),
}

/// Opens `sub_path` below `root`. Missing directories are created if `may_create` is set.
pub(super) fn open(root: &Path, sub_path: &str, may_create: bool) -> Result<OwnedFd, Error> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let failed = |path: &Path, errno: Errno| match errno {
        Errno::XDEV | Errno::LOOP => Error::Escapes,
        errno => Error::Open(root.join(path), errno.into()),
    };
    let mut current =
        open_path(root, flags, Mode::empty()).map_err(|errno| failed(Path::new(""), errno))?;
    let top = current.try_clone().map_err(|error| Error::Open(root.into(), error))?;

    let mut walked = PathBuf::new();
    for component in Path::new(sub_path).components() {
        let name = match component {
            Component::Normal(name) => name,
            Component::CurDir => continue,
            _ => return Err(Error::Escapes),
        };
        walked.push(name);

        // Resolve from the root each time, so that a link may point anywhere in the volume.
        let step = || {
            openat2(
                &top,
                &walked,
                flags,
                Mode::empty(),
                ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS,
            )
        };

        current = match step() {
            Err(Errno::NOENT) if may_create => {
                create_directory(&current, name).map_err(|errno| failed(&walked, errno))?;
                step()
            }
            other => other,
        }
        .map_err(|errno| failed(&walked, errno))?;
    }

    Ok(current)
}

/// In a claim that the accounts of a namespace share, the new directory is shared as well.
fn create_directory(parent: &OwnedFd, name: &OsStr) -> Result<(), Errno> {
    const SHARED: u32 = 0o2770;
    match mkdirat(parent, name, Mode::from_raw_mode(0o755)) {
        // Another replica was faster.
        Err(Errno::EXIST) => Ok(()),
        // Root would follow a link that has replaced the directory.
        Ok(()) if fstat(parent)?.st_mode & 0o7777 == SHARED && !geteuid().is_root() => {
            chmodat(parent, name, Mode::from_raw_mode(SHARED), AtFlags::empty())
        }
        created => created,
    }
}

/// Whether an opened path is a directory.
pub(super) fn is_directory(fd: &OwnedFd) -> bool {
    let copy = fd.try_clone().map(File::from);
    copy.and_then(|file| file.metadata()).is_ok_and(|found| found.is_dir())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_sub_path_is_made_and_stays_within() {
        let outside = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::write(root.join("file"), "x").unwrap();
        fs::create_dir(root.join("real")).unwrap();
        symlink("real", root.join("inside")).unwrap();
        symlink("../..", root.join("up")).unwrap();
        symlink(outside.path(), root.join("away")).unwrap();
        symlink("gone", root.join("dangling")).unwrap();

        assert!(is_directory(&open(root, "", true).unwrap()));
        assert!(is_directory(&open(root, "a/b/c", true).unwrap()));
        assert!(root.join("a/b/c").is_dir());
        assert!(!is_directory(&open(root, "file", true).unwrap()));
        assert!(is_directory(&open(root, "inside/new", true).unwrap()));
        assert!(root.join("real/new").is_dir());
        for bad in ["..", "a/../..", "/etc", "up", "up/etc", "away", "away/x"] {
            assert!(matches!(open(root, bad, true), Err(Error::Escapes)), "{bad}");
        }
        assert!(matches!(open(root, "missing", false), Err(Error::Open(..))));
        assert!(!root.join("missing").exists());
        assert!(open(root, "dangling/x", true).is_err());
        assert!(fs::read_dir(outside.path()).unwrap().next().is_none());
    }
}
