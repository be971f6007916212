//! The resource limits of replicas.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The cap on the open file limit. It is not higher because some programs try to close every
/// descriptor up to the limit.
const MAX_OPEN_FILES: u64 = 1 << 20;

/// Raises the limits on open files and on locked memory, which RDMA needs, to their hard limits.
/// Children inherit them.
pub fn raise() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let current = Some(maximum.unwrap_or(MAX_OPEN_FILES).min(MAX_OPEN_FILES));
    let _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });

    let Rlimit { maximum, .. } = getrlimit(Resource::Memlock);
    let _ = setrlimit(Resource::Memlock, Rlimit { current: maximum, maximum });
}
