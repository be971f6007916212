//! Confines a child process of the agent before it reads untrusted input. Each function must be
//! called while the process has one thread.

use std::io;
use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use nix::unistd::{Gid, Uid, setfsgid, setfsuid};
use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, chdir, chroot, setrlimit, umask};
use rustix::thread::{CapabilitySet, set_keep_capabilities};

use crate::account::{Account, drop_capabilities, keep_only};

/// What it takes to give files their owners, modes and file capabilities.
const FILE_CAPABILITIES: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::SETFCAP);

/// Switches to an account that owns nothing and has no privileges.
///
/// # Errors
/// When the process is not root.
pub fn become_temporary_account() -> io::Result<()> {
    Account::of_this_thread().credentials().switch()?;
    drop_capabilities()
}

/// Makes `directory` the root, in which the process may create files of any owner. It has no
/// network, cannot create devices or processes, and cannot signal anybody.
///
/// # Errors
/// When the process is not root.
pub fn confine_to_directory(directory: &Path) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    chroot(directory)?;
    chdir("/")?;
    set_keep_capabilities(true)?;
    Account::of_this_thread().credentials().switch()?;
    // New files belong to root unless they are given another owner.
    keep_only(FILE_CAPABILITIES | CapabilitySet::SETUID | CapabilitySet::SETGID)?;
    setfsgid(Gid::from_raw(0));
    setfsuid(Uid::from_raw(0));
    umask(Mode::empty());
    setrlimit(Resource::Nproc, Rlimit { current: Some(0), maximum: Some(0) })?;
    keep_only(FILE_CAPABILITIES)
}
