//! Creates the mounts of one namespace.
//!
//! A missing mount point cannot simply be created, because it would appear on the host. Instead the
//! innermost existing directory is covered, in the namespace only, by a new directory with the same
//! entries plus the mount point.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use muster_model::MODEL_DIR;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::unistd::{fchdir, pivot_root};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatVfsMountFlags, mkdirat, openat, symlinkat};

use super::point::{self, Missing};
use super::source;
use crate::failure::{Failure, OrFailure};

/// Directories with more entries are not covered.
const MAX_ENTRIES: usize = 10_000;

/// The mode bits of directories such as `/tmp`: world-writable and sticky.
const STICKY_FOR_ALL: u32 = 0o1002;

/// One volume to mount.
pub(super) struct Bind<'a> {
    pub(super) source: &'a OwnedFd,
    /// Whether the volume belongs to the replica.
    pub(super) own: bool,
    pub(super) read_only: bool,
}

/// The mounts of one namespace.
pub(super) struct MountTable {
    /// The parent of the directories that cover others.
    backing: OwnedFd,
    backing_path: PathBuf,
    covers: usize,
    /// Directories in which mount points may be created.
    open: BTreeSet<PathBuf>,
    /// The path of each mounted volume, and whether mount points may be created anywhere below it.
    bound: Vec<(PathBuf, bool)>,
    /// Paths that [`Self::finish`] makes read-only.
    read_only: Vec<PathBuf>,
    /// The machine's root, once it was covered.
    old_root: Option<OwnedFd>,
    notices: Vec<String>,
}

impl MountTable {
    /// Creates `backing`, the parent of the directories that cover others.
    pub(super) fn new(backing: &Path) -> Result<Self, Failure> {
        let created = fs::create_dir_all(backing).and_then(|()| Ok(open_path(backing)?));
        Ok(Self {
            backing: created.or_transient(format!("cannot create {}", backing.display()))?,
            backing_path: backing.to_owned(),
            covers: 0,
            open: BTreeSet::new(),
            bound: Vec::new(),
            read_only: Vec::new(),
            old_root: None,
            notices: Vec::new(),
        })
    }

    /// Replaces the root of this thread's namespace by the mount at `root`, in which all mount
    /// points may be created.
    pub(super) fn in_new_root(root: &Path, backing: &Path) -> io::Result<Self> {
        let mut table = Self::new(backing).map_err(|failure| io::Error::other(failure.reason))?;
        let old = open_path(Path::new("/"))?;
        fchdir(open_path(root)?)?;
        pivot_root(".", ".")?;
        table.old_root = Some(old);
        table.bound.push((PathBuf::from("/"), true));
        Ok(table)
    }

    /// Marks the root to be made read-only by [`Self::finish`].
    pub(super) fn make_root_read_only(&mut self) {
        self.read_only.push(PathBuf::from("/"));
    }

    /// Mounts a volume at `path`, creating the mount point if necessary.
    pub(super) fn bind(&mut self, path: &Path, bind: &Bind<'_>) -> Result<(), Failure> {
        let directory = source::is_directory(bind.source);
        let target = match point::find(path, directory)? {
            Ok(target) => target,
            Err(missing) => self.create(&missing, directory)?,
        };
        bind_fd(bind.source, &target).map_err(|error| Failure::transient(error.to_string()))?;
        if bind.read_only {
            self.read_only.push(target.clone());
        }
        // The mount point was created for this volume, which now hides it.
        self.open.remove(&target);
        self.bound.push((target, bind.own && directory));
        Ok(())
    }

    /// Creates a missing mount point.
    fn create(&mut self, missing: &Missing, directory: bool) -> Result<PathBuf, Failure> {
        if !self.is_open(&missing.parent) {
            let covered = match missing.parent.parent() {
                None => self.cover_root(),
                Some(_) => self.cover(&missing.parent, missing),
            };
            covered.map_err(|error| {
                Failure::transient(format!(
                    "{} does not exist on this node, and cannot be created for this replica only: \
                     {error}; create it",
                    missing.path().display()
                ))
            })?;
        }

        let failed = |error: io::Error| {
            Failure::transient(format!("cannot create the mount point: {error}"))
        };
        let mut outermost = None;
        let created = missing.create(directory, |created| {
            self.open.insert(created.to_owned());
            outermost.get_or_insert_with(|| created.to_owned());
        });
        let target = created.map_err(failed)?;

        // As in a container, the program may write next to the mount. A mount of its own keeps the
        // new directory writable when the cover becomes read-only.
        let is_in_cover =
            self.open.contains(&missing.parent) && self.read_only.contains(&missing.parent);
        if let Some(outermost) = outermost.filter(|path| is_in_cover && *path != target) {
            open_path(&outermost)
                .and_then(|source| bind_fd(&source, &outermost))
                .map_err(|error| failed(error.into()))?;
        }

        Ok(target)
    }

    /// Whether mount points can be created in a directory without changing the host.
    fn is_open(&self, directory: &Path) -> bool {
        let within = self.bound.iter().filter(|(path, _)| directory.starts_with(path));
        let innermost = within.max_by_key(|(path, _)| path.components().count());
        self.open.contains(directory) || innermost.is_some_and(|(_, open)| *open)
    }

    /// Creates and opens a covering directory with the same mode as `like`.
    fn new_cover(&mut self, like: BorrowedFd<'_>) -> nix::Result<OwnedFd> {
        let name = self.covers.to_string();
        self.covers += 1;
        let mode = Mode::from_raw_mode(rustix::fs::fstat(like).map_err(errno)?.st_mode & 0o7777);
        mkdirat(&self.backing, &name, Mode::RWXU).map_err(errno)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let created = openat(&self.backing, &name, flags, Mode::empty()).map_err(errno)?;
        rustix::fs::fchmod(&created, mode).map_err(errno)?;
        Ok(created)
    }

    /// Covers a directory with one that has the same entries and room for mount points.
    ///
    /// The entries are bind mounts, so writes to them reach the machine. New files directly in the
    /// directory would be lost: it becomes read-only, except for directories like `/tmp`, whose
    /// files are temporary.
    fn cover(&mut self, directory: &Path, missing: &Missing) -> nix::Result<()> {
        let original = open_path(directory)?;
        let names = names(directory)?;
        let fresh = self.new_cover(borrow(&original))?;
        bind_fd(&fresh, directory)?;
        for name in names {
            copy_entry(&original, &fresh, &name, directory)?;
        }

        self.open.insert(directory.to_owned());
        let mode = rustix::fs::fstat(&original).map_err(errno)?.st_mode;
        let shown = directory.display();
        let wanted = missing.path();

        let effect = if mode & STICKY_FOR_ALL == STICKY_FOR_ALL {
            "files that the replica creates there are deleted with it"
        } else {
            self.read_only.push(directory.to_owned());
            if is_routine_cover(directory, &wanted) {
                return Ok(());
            }
            "the replica cannot create files directly in it"
        };

        self.notices.push(format!(
            "{} does not exist on this node and was created for this replica only, which therefore \
             has its own view of {shown}: {effect}; create {} on the node to avoid this",
            wanted.display(),
            wanted.display()
        ));

        Ok(())
    }

    /// Replaces the root of the namespace by one that has the same entries and room for mount
    /// points.
    fn cover_root(&mut self) -> nix::Result<()> {
        let root = open_path(Path::new("/"))?;
        let fresh = self.new_cover(borrow(&root))?;
        let stage = self.backing_path.join((self.covers - 1).to_string());
        bind_fd(&fresh, &stage)?;
        let inside = open_path(&stage)?;
        let mut names = names(Path::new("/"))?;
        // Mount the entry that contains the staging directory first. Later it would recursively
        // include everything that is mounted on the staging directory by then.
        let stage_in_root = stage.strip_prefix("/").unwrap_or(&stage);
        let first = stage_in_root.components().next();
        names.sort_by_key(|name| {
            Some(name.as_os_str()) != first.map(|component| component.as_os_str())
        });
        for (index, name) in names.iter().enumerate() {
            copy_entry(&root, &inside, name, &stage)?;
            if index == 0 {
                let copy = stage.join(stage_in_root);
                let _ = umount2(&copy, MntFlags::MNT_DETACH);
            }
        }
        fchdir(&inside)?;
        pivot_root(".", ".")?;
        self.open.insert(PathBuf::from("/"));
        self.read_only.push(PathBuf::from("/"));
        self.old_root = Some(root);
        Ok(())
    }

    /// Applies the read-only flags and unmounts the host's root if it was replaced. Returns the
    /// notices.
    pub(super) fn finish(self) -> Result<Vec<String>, Failure> {
        for path in &self.read_only {
            restrict(path, MsFlags::MS_RDONLY)
                .or_transient(format!("cannot make {} read-only", path.display()))?;
        }
        if let Some(root) = &self.old_root {
            fchdir(root)
                .and_then(|()| umount2(".", MntFlags::MNT_DETACH))
                .or_transient("cannot unmount the old root")?;
        }
        Ok(self.notices)
    }
}

fn errno(error: rustix::io::Errno) -> nix::Error {
    nix::Error::from_raw(error.raw_os_error())
}

fn borrow(fd: &OwnedFd) -> BorrowedFd<'_> {
    std::os::fd::AsFd::as_fd(fd)
}

pub(super) fn open_path(path: &Path) -> nix::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    openat(CWD, path, flags, Mode::empty()).map_err(errno)
}

fn names(directory: &Path) -> nix::Result<Vec<std::ffi::OsString>> {
    let raw = |error: std::io::Error| {
        nix::Error::from_raw(error.raw_os_error().unwrap_or(nix::libc::EIO))
    };
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(raw)? {
        names.push(entry.map_err(raw)?.file_name());
        if names.len() > MAX_ENTRIES {
            return Err(nix::Error::E2BIG);
        }
    }
    Ok(names)
}

/// Copies an entry of the directory `original` to `fresh`, which is mounted at `at`. A link is
/// recreated, and anything else is bind-mounted.
fn copy_entry(original: &OwnedFd, fresh: &OwnedFd, name: &OsStr, at: &Path) -> nix::Result<()> {
    let stat = match rustix::fs::statat(original, name, AtFlags::SYMLINK_NOFOLLOW) {
        // It was deleted meanwhile.
        Err(rustix::io::Errno::NOENT) => return Ok(()),
        other => other.map_err(errno)?,
    };
    let kind = rustix::fs::FileType::from_raw_mode(stat.st_mode);
    if kind.is_symlink() {
        let target = rustix::fs::readlinkat(original, name, Vec::new()).map_err(errno)?;
        return symlinkat(target, fresh, name).map_err(errno);
    }
    if kind.is_dir() {
        mkdirat(fresh, name, Mode::RWXU).map_err(errno)?;
    } else {
        let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
        openat(fresh, name, flags, Mode::RUSR).map_err(errno)?;
    }
    let flags = OFlags::PATH | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let source = match openat(original, name, flags, Mode::empty()) {
        Err(rustix::io::Errno::NOENT) => return Ok(()),
        other => other.map_err(errno)?,
    };
    bind_fd(&source, &at.join(name))
}

pub(super) fn bind_fd(source: &OwnedFd, target: &Path) -> nix::Result<()> {
    let path = format!("/proc/self/fd/{}", source.as_raw_fd());
    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    mount(Some(path.as_str()), target, None::<&str>, flags, None::<&str>)
}

/// Remounts `path` with additional flags. The existing flags are repeated, because a user namespace
/// may not remove any.
pub(super) fn restrict(path: &Path, extra_flags: MsFlags) -> nix::Result<()> {
    let current_flags = rustix::fs::statvfs(path).map_err(errno)?.f_flag;
    let mut flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | extra_flags;
    for (existing, flag) in [
        (StatVfsMountFlags::NOSUID, MsFlags::MS_NOSUID),
        (StatVfsMountFlags::NODEV, MsFlags::MS_NODEV),
        (StatVfsMountFlags::NOEXEC, MsFlags::MS_NOEXEC),
        (StatVfsMountFlags::NOATIME, MsFlags::MS_NOATIME),
        (StatVfsMountFlags::NODIRATIME, MsFlags::MS_NODIRATIME),
        (StatVfsMountFlags::RELATIME, MsFlags::MS_RELATIME),
    ] {
        if current_flags.contains(existing) {
            flags |= flag;
        }
    }
    mount(None::<&str>, path, None::<&str>, flags, None::<&str>)
}

/// Whether a covered directory needs no notice, because nobody expects to create files in it and
/// Muster has chosen the mount point: the home of a notebook, or the folder of a model.
fn is_routine_cover(directory: &Path, mount_point: &Path) -> bool {
    directory == Path::new("/home") || mount_point.starts_with(MODEL_DIR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_mount_points_that_users_choose_get_a_notice() {
        assert!(is_routine_cover(Path::new("/mnt"), Path::new("/mnt/models")));
        assert!(is_routine_cover(Path::new("/mnt"), Path::new("/mnt/models/chat.jsonl")));
        assert!(is_routine_cover(Path::new("/home"), Path::new("/home/jovyan")));
        assert!(!is_routine_cover(Path::new("/mnt"), Path::new("/mnt/data")));
    }
}
