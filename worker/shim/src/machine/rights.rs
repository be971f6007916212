//! Advice for a node on which the agent may not mount.

use rustix::thread::{CapabilitySet, capabilities};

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
         user.max_user_namespaces, kernel.apparmor_restrict_unprivileged_userns=0)"
    }
}
