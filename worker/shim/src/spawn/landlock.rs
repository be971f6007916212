//! Denies a process all writes outside some directories, without any privileges (landlock(7)).

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::path::PathBuf;
use std::ptr;

use nix::errno::Errno;
use nix::libc;
use rustix::fs::{Mode, OFlags, open};

// These are from `linux/landlock.h`.
const CREATE_RULESET_VERSION: u32 = 1;
const RULE_PATH_BENEATH: u32 = 1;
const WRITE_FILE: u64 = 1 << 1;
/// The rights from `REMOVE_DIR` to `MAKE_SYM`.
const CHANGE_DIRECTORY: u64 = 0x1ff << 4;
/// Known since version 2. Without it, no file can be moved to another directory.
const REFER: u64 = 1 << 13;
/// Known since version 3.
const TRUNCATE: u64 = 1 << 14;

/// `struct landlock_path_beneath_attr`.
#[repr(C, packed)]
struct PathBeneath {
    allowed_access: u64,
    parent_fd: RawFd,
}

/// Returns a ruleset that allows writes only at and below the `writable` paths.
pub(crate) fn ruleset(writable: impl Iterator<Item = PathBuf>) -> io::Result<OwnedFd> {
    let create = libc::SYS_landlock_create_ruleset;
    // SAFETY: with this flag, the call takes no memory.
    let version =
        unsafe { libc::syscall(create, ptr::null::<u64>(), 0usize, CREATE_RULESET_VERSION) };
    let handled = match Errno::result(version)? {
        1 => WRITE_FILE | CHANGE_DIRECTORY,
        2 => WRITE_FILE | CHANGE_DIRECTORY | REFER,
        _ => WRITE_FILE | CHANGE_DIRECTORY | REFER | TRUNCATE,
    };
    // SAFETY: the kernel reads the first field of the attributes, whose size is given.
    let created = unsafe { libc::syscall(create, &raw const handled, size_of::<u64>(), 0u32) };
    let created = RawFd::try_from(Errno::result(created)?).map_err(io::Error::other)?;
    // SAFETY: the descriptor is new, and nothing else owns it.
    let ruleset = unsafe { OwnedFd::from_raw_fd(created) };

    for path in writable {
        let opened = open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let allowed_access =
            if path.is_dir() { handled } else { handled & (WRITE_FILE | TRUNCATE) };
        let rule = PathBeneath { allowed_access, parent_fd: opened.as_raw_fd() };
        let add = libc::SYS_landlock_add_rule;
        // SAFETY: the kernel reads the rule, which has the layout of its type.
        Errno::result(unsafe {
            libc::syscall(add, ruleset.as_raw_fd(), RULE_PATH_BENEATH, &raw const rule, 0u32)
        })?;
    }
    Ok(ruleset)
}

/// Applies a ruleset to this thread and its descendants. Returns whether that has succeeded. It
/// does not allocate, so a child may call it between fork and exec.
pub(super) fn restrict_self(ruleset: RawFd) -> bool {
    // SAFETY: both calls take only numbers.
    unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
            && libc::syscall(libc::SYS_landlock_restrict_self, ruleset, 0u32) == 0
    }
}
