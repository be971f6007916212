//! Closes the device files of GPUs in a mount namespace, for processes that cannot have a
//! [device cgroup](crate::device_cgroup).
//!
//! A closed file is mounted over itself without device access. It must stay in place, because the
//! driver's libraries would recreate a missing one. A process in a user namespace cannot undo this.

use std::fs;
use std::io;
use std::path::PathBuf;

use nix::mount::{MntFlags, MsFlags, mount, umount2};

const NONE: Option<&str> = None;

/// Closes all cards except those with the minor numbers `open`, and returns the closed ones. Call
/// it only in a mount namespace that does not propagate to the host's.
///
/// # Errors
/// When a mount fails.
pub fn close_all_but(open: &[u32]) -> io::Result<Vec<u32>> {
    let minor = |entry: fs::DirEntry| -> Option<u32> {
        entry.file_name().to_str()?.strip_prefix("nvidia")?.parse().ok()
    };
    let mut closed: Vec<u32> = fs::read_dir("/dev")?.flatten().filter_map(minor).collect();
    closed.retain(|minor| !open.contains(minor));
    if closed.is_empty() {
        return Ok(closed);
    }
    // This lets `reopen` reach the namespaces that are copied from this one.
    mount(NONE, "/dev", NONE, MsFlags::MS_SHARED, NONE)?;
    for path in closed.iter().copied().map(path) {
        mount(Some(&path), &path, NONE, MsFlags::MS_BIND, NONE)?;
        // A user namespace may not lift the restrictions that `/dev` already has.
        let restrictions = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
        let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | restrictions;
        mount(NONE, &path, NONE, flags, NONE)?;
    }
    Ok(closed)
}

/// Opens a closed card again, in this mount namespace and in its copies.
///
/// # Errors
/// When the card is not closed.
pub fn reopen(minor: u32) -> io::Result<()> {
    Ok(umount2(&path(minor), MntFlags::MNT_DETACH)?)
}

fn path(minor: u32) -> PathBuf {
    format!("/dev/nvidia{minor}").into()
}
