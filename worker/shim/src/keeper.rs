//! The privileged start of a replica on a node that isolates users.
//!
//! The process that the agent starts sets up the replica's mount namespace as root, and forks. The
//! child switches to the job's account and becomes the shim, so everything that reads the job's
//! files or the network has only the job's rights. The parent stays as the keeper: it holds the
//! replica's caches, opens the GPUs of the gang when the shim asks for them, and kills what is left
//! when the shim has exited. Its only input from the shim is one byte, whose value it ignores.

mod images;
mod mounts;

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use muster_model::MetricsSource;
use muster_privileges::{Account, devices};
use nix::sched::{CloneFlags, unshare};
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::failure::Failure;
use crate::leases::CacheLeases;
use crate::machine::processes;
use crate::record::{self, GpuIsolation, Isolation, Launch, SHIM_FILE, ShimProcess};
use crate::{spawn, warm};
pub(crate) use images::root_of;

/// Which process [`start`] has returned in.
pub(crate) enum Side {
    Keeper(Keeper),
    Shim(KeeperLink),
}

/// The state of the process that stays root.
pub(crate) struct Keeper {
    shim: Pid,
    link: UnixStream,
    /// The directory of all replicas, which has no path in the replica's mount namespace.
    replicas: File,
    closed_cards: Vec<u32>,
    _leases: CacheLeases,
}

/// The shim's connection to its keeper.
#[derive(Debug)]
pub(crate) struct KeeperLink(UnixStream);

/// Whether the shim runs in a user namespace. It needs one to keep entering the mount namespaces of
/// its containers, and a fork server needs one to enter them. Otherwise the shim mounts what all
/// containers share in its own namespace, before it starts a thread, and then drops that right.
pub(crate) fn has_user_namespace(launch: &Launch) -> bool {
    let pod = &launch.spec.role.pod;
    let mut containers = pod.init_containers.iter().chain(&pod.containers);
    let metrics = launch.spec.metrics.as_ref();
    containers.any(|container| !container.mounts.is_empty())
        || launch.containers.iter().any(|plan| plan.image.is_some())
        || metrics.is_some_and(|metrics| metrics.source == MetricsSource::Pushed)
        || warm::is_offered(launch)
}

/// Sets up the replica and forks. Must be called by root, in a process with one thread.
pub(crate) fn start(
    directory: &Path,
    launch: &Launch,
    isolation: &Isolation,
) -> Result<Side, Failure> {
    let account = &isolation.confinement.account;
    let failed = |error: io::Error| {
        Failure::transient(format!(
            "node {} cannot confine the replica to the account {} (uid {}): {error}",
            launch.node.name, account.name, account.uid
        ))
    };

    let leases = CacheLeases::take(launch)?;
    let replicas = File::open(directory.parent().unwrap_or(directory)).map_err(failed)?;
    mounts::leave_host().map_err(failed)?;
    images::mount_all(directory, launch, account)?;

    let closed_cards = mounts::confine(directory, launch, isolation).map_err(failed)?;
    let (link, shim_link) = UnixStream::pair().map_err(failed)?;
    let Some(shim) = spawn::fork_self(isolation.helpers.as_deref()).map_err(failed)? else {
        drop((link, replicas));
        leases.leave_to_parent();
        become_shim(&shim_link, launch, account).map_err(failed)?;
        return Ok(Side::Shim(KeeperLink(shim_link)));
    };

    drop(shim_link);
    let keeper = Keeper { shim, link, replicas, closed_cards, _leases: leases };
    // A shim that has failed records the reason itself.
    if keeper.wait_for_request() {
        keeper.admit(directory, launch, account).map_err(failed)?;
    }

    Ok(Side::Keeper(keeper))
}

fn become_shim(mut link: &UnixStream, launch: &Launch, account: &Account) -> io::Result<()> {
    account.switch_keeping_mounts()?;
    if has_user_namespace(launch) {
        // This exchanges the right to mount on the host for that in a namespace of the account.
        unshare(CloneFlags::CLONE_NEWUSER).map_err(|error| {
            io::Error::other(format!(
                "cannot create a user namespace ({error}); allow them with sysctl \
                 user.max_user_namespaces"
            ))
        })?;
    }
    link.write_all(&[0])?;
    if link.read_exact(&mut [0]).is_err() {
        return Err(io::Error::other("its keeper has failed"));
    }
    Ok(())
}

impl Keeper {
    /// Maps the ids of the shim's user namespace, records its process, and lets it continue.
    fn admit(&self, directory: &Path, launch: &Launch, account: &Account) -> io::Result<()> {
        let pid = self.shim.as_raw_pid();
        if has_user_namespace(launch) {
            let line = |id: &u32| format!("{id} {id} 1\n");
            // Linux accepts one page. The other groups keep their effect, but have no name.
            let groups: String = account.groups.iter().take(150).map(line).collect();
            fs::write(format!("/proc/{pid}/setgroups"), "deny")?;
            fs::write(format!("/proc/{pid}/uid_map"), line(&account.uid))?;
            fs::write(format!("/proc/{pid}/gid_map"), groups)?;
        }
        let started = processes::start_ticks(pid).unwrap_or_default();
        record::write(directory, SHIM_FILE, &ShimProcess { pid, started })?;
        // `muster warm` reads it.
        fs::set_permissions(directory.join(SHIM_FILE), Permissions::from_mode(0o644))?;
        (&self.link).write_all(&[0])
    }

    /// Returns `false` once the shim has exited.
    fn wait_for_request(&self) -> bool {
        (&self.link).read_exact(&mut [0]).is_ok()
    }

    /// Serves the shim until it has exited, and then kills the replica's remaining processes.
    pub(crate) fn run(mut self, launch: &Launch) {
        if self.wait_for_request() {
            let reply = self.open_gang_gpus(launch).map_err(|error| error.to_string());
            let _ = writeln!(&self.link, "{}", serde_json::json!(reply));
        }
        let _ = rustix::io::retry_on_intr(|| waitpid(Some(self.shim), WaitOptions::empty()));
        if launch.gpu_isolation == GpuIsolation::DeviceCgroup {
            // The account can still move processes into the groups, whose cards go to other jobs.
            let _ = launch.groups.allow_cards(launch.only_cards(&[]));
        }
        if !launch.groups.is_empty() {
            launch.groups.kill();
        }
    }

    fn open_gang_gpus(&mut self, launch: &Launch) -> io::Result<Vec<u32>> {
        let replicas = format!("/proc/self/fd/{}", self.replicas.as_raw_fd());
        let gpus = crate::mounts::gang_gpus(launch, replicas.as_ref())?;
        let minors = launch.minors(&gpus);
        if launch.gpu_isolation == GpuIsolation::DeviceCgroup {
            launch.groups.allow_cards(launch.only_cards(&minors))?;
        }
        let reopened = self.closed_cards.extract_if(.., |minor| minors.contains(minor));
        for minor in reopened {
            devices::reopen(minor)?;
        }
        Ok(gpus)
    }
}

impl KeeperLink {
    /// Opens the GPUs that the gang has on this node, and returns their indices. It works only
    /// once.
    pub(crate) fn open_gang_gpus(&self) -> io::Result<Vec<u32>> {
        (&self.0).write_all(&[0])?;
        let mut line = String::new();
        BufReader::new(&self.0).read_line(&mut line)?;
        serde_json::from_str::<Result<Vec<u32>, String>>(&line)?.map_err(io::Error::other)
    }
}
