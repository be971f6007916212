//! Finds out whether the agent may mount, and gives advice if it may not.

use std::sync::OnceLock;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, fork};
use rustix::thread::{CapabilitySet, capabilities};

/// Checks that replicas can have mounts of their own: directly as root, and otherwise in a user
/// namespace.
///
/// # Errors
/// The kernel's refusal.
pub fn check_mounts() -> nix::Result<()> {
    static AS_ROOT: OnceLock<nix::Result<()>> = OnceLock::new();
    if rustix::process::geteuid().is_root() {
        *AS_ROOT.get_or_init(|| try_mount(CloneFlags::empty()))
    } else {
        check_user_namespaces()
    }
}

/// Checks that this process could mount in a new user namespace. Ubuntu's AppArmor rule lets a
/// process enter one, which it cannot leave, and then denies it every capability there.
pub fn check_user_namespaces() -> nix::Result<()> {
    static RESULT: OnceLock<nix::Result<()>> = OnceLock::new();
    *RESULT.get_or_init(|| try_mount(CloneFlags::CLONE_NEWUSER))
}

/// Changes a mount in a child process that first enters these new namespaces.
#[allow(unsafe_code, reason = "the forked child only makes system calls")]
fn try_mount(namespaces: CloneFlags) -> nix::Result<()> {
    // SAFETY: the child allocates nothing, takes no lock, and never returns.
    let ForkResult::Parent { child } = (unsafe { fork() })? else {
        let result = unshare(namespaces).and_then(|()| enter_mount_namespace());
        // SAFETY: `_exit` runs none of the parent's handlers or destructors.
        unsafe { nix::libc::_exit(result.err().map_or(0, |errno| errno as i32)) }
    };

    loop {
        match waitpid(child, None) {
            Ok(WaitStatus::Exited(_, 0)) => return Ok(()),
            // This is how the kernel reports a limit of zero, which would read like a full disk.
            Ok(WaitStatus::Exited(_, nix::libc::ENOSPC)) => return Err(Errno::EPERM),
            Ok(WaitStatus::Exited(_, errno)) => return Err(Errno::from_raw(errno)),
            // A seccomp filter may refuse with a signal.
            Ok(_) => return Err(Errno::EPERM),
            Err(Errno::EINTR) => {}
            Err(error) => return Err(error),
        }
    }
}

/// Whether this process is root without the right to mount, as in a rented container.
pub fn is_root_of_container() -> bool {
    let may_mount =
        capabilities(None).is_ok_and(|sets| sets.permitted.contains(CapabilitySet::SYS_ADMIN));
    rustix::process::geteuid().is_root() && !may_mount
}

/// Says how the agent gets the right to mount.
pub fn how_to_allow_mounts() -> &'static str {
    if is_root_of_container() {
        "start the container that this node runs in with CAP_SYS_ADMIN, if its provider allows that"
    } else {
        "run the agent as root, or allow user namespaces on the node (sysctl \
         user.max_user_namespaces, or on Ubuntu the AppArmor profile in \
         docs/reference/cluster/machines.md)"
    }
}

/// Moves this thread to a new mount namespace, to which the machine's mounts propagate but not
/// back.
pub fn enter_mount_namespace() -> nix::Result<()> {
    unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
    let flags = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    mount(None::<&str>, "/", None::<&str>, flags, None::<&str>)
}
