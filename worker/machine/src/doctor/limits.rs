//! Checks the limits that jobs inherit, shared memory, control groups and mounts.

use muster_disk::human_size;
use muster_host::cgroup::{Cgroups, Options};
use muster_host::rights::{check_mounts, is_root_of_container};
use rustix::process::{Resource, getrlimit};

use super::{Check, Finding};

const MEMLOCK: Check = Check("memlock");
const OPEN_FILES: Check = Check("open-files");
const SHARED_MEMORY: Check = Check("shared-memory");
const CGROUPS: Check = Check("cgroups");
const MOUNTS: Check = Check("mounts");

/// NCCL registers buffers for every connection, so usual defaults of a few megabytes do not
/// suffice.
const MIN_LOCKED_BYTES: u64 = 1 << 30;
/// Data loaders pass each tensor as a file descriptor, and rank 0 has a connection to every rank.
const MIN_OPEN_FILES: u64 = 16_384;
const MIN_SHARED_MEMORY_BYTES: u64 = 1 << 30;

pub(super) fn check(has_rdma: bool) -> [Finding; 5] {
    [
        // The shim raises the soft limits to the hard ones.
        check_memlock(getrlimit(Resource::Memlock).maximum, has_rdma),
        check_open_files(getrlimit(Resource::Nofile).maximum),
        check_shared_memory(),
        check_cgroups(),
        check_namespaces(),
    ]
}

fn check_memlock(limit: Option<u64>, has_rdma: bool) -> Finding {
    let Some(limit) = limit else { return MEMLOCK.ok("unlimited") };
    let size = human_size(limit);
    let fix = "Set LimitMEMLOCK=infinity in the agent's unit, or run `ulimit -l unlimited` before \
        you start it.";
    if !has_rdma {
        MEMLOCK.ok(format!("{size}, which is enough without RDMA"))
    } else if limit >= MIN_LOCKED_BYTES {
        MEMLOCK.ok(size)
    } else {
        MEMLOCK.problem(format!("{size} is too little for RDMA"), fix)
    }
}

fn check_open_files(limit: Option<u64>) -> Finding {
    match limit {
        None => OPEN_FILES.ok("unlimited"),
        Some(limit) if limit >= MIN_OPEN_FILES => OPEN_FILES.ok(limit.to_string()),
        Some(limit) => OPEN_FILES.warning(
            format!("a hard limit of {limit} may be too low for data loaders and large gangs"),
            "Set LimitNOFILE=65536 in the agent's unit, or raise nofile in \
             /etc/security/limits.conf.",
        ),
    }
}

fn check_shared_memory() -> Finding {
    match rustix::fs::statvfs("/dev/shm").map(|stat| stat.f_bavail.saturating_mul(stat.f_frsize)) {
        Ok(free) if free >= MIN_SHARED_MEMORY_BYTES => {
            SHARED_MEMORY.ok(format!("{} free in /dev/shm", human_size(free)))
        }
        Ok(free) => SHARED_MEMORY.warning(
            format!(
                "{} free in /dev/shm may be too little for data loaders and NCCL",
                human_size(free)
            ),
            "Run `mount -o remount,size=50% /dev/shm`, or start the container with a larger \
             --shm-size.",
        ),
        Err(error) => SHARED_MEMORY.problem(
            format!("/dev/shm cannot be used: {error}"),
            "Run `mkdir -p /dev/shm && mount -t tmpfs tmpfs /dev/shm`.",
        ),
    }
}

/// Creates groups as an agent would, and removes them again.
fn check_cgroups() -> Finding {
    let cgroups = Cgroups::open(&Options::default(), &format!("doctor-{}", std::process::id()));
    cgroups.remove_unused();
    match cgroups.missing_limits() {
        None => CGROUPS.ok("cpu and memory limits are enforced"),
        Some(_) if is_root_of_container() => CGROUPS.warning(
            "this is a container, in which the limits of jobs are not enforced",
            "Keep the jobs' requests within the container's own limits.",
        ),
        Some(_) => CGROUPS.warning(
            "this user cannot create control groups that limit both cpu and memory",
            "Run the agent as root, or under systemd with Delegate=yes.",
        ),
    }
}

fn check_namespaces() -> Finding {
    let Err(error) = check_mounts() else { return MOUNTS.ok("volumes and images can be mounted") };
    let fix = if is_root_of_container() {
        "Start this container with CAP_SYS_ADMIN, if its provider allows that."
    } else {
        "Allow user namespaces with the sysctl user.max_user_namespaces, or on Ubuntu with the \
         AppArmor profile in docs/reference/cluster/machines.md."
    };
    let message = format!(
        "this user may not mount ({error}), so images need a container engine, and some volumes \
         are refused"
    );
    MOUNTS.warning(message, fix)
}

#[cfg(test)]
mod tests {
    use super::super::Status;
    use super::*;

    #[test]
    fn a_low_memlock_limit_is_a_problem_only_with_rdma() {
        assert_eq!(check_memlock(Some(8 << 20), false).status, Status::Ok);
        assert_eq!(check_memlock(Some(8 << 20), true).status, Status::Problem);
        assert_eq!(check_memlock(None, true).status, Status::Ok);
    }
}
