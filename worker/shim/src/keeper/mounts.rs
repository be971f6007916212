//! The mounts that hide a replica's neighbours from it.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use muster_privileges::bind;
use nix::mount::{MsFlags, mount};

use crate::machine::rights::enter_mount_namespace;
use crate::mounts::names_shared_memory;
use crate::record::{GpuIsolation, Isolation, Launch};
use crate::termination_log;

/// Holds a directory for each account, which is that account's `/dev/shm`.
const SHARED_MEMORY_ROOT: &str = "/dev/shm/muster";

/// Moves this process to a mount namespace whose changes do not reach the host.
pub(super) fn leave_host() -> io::Result<()> {
    Ok(enter_mount_namespace()?)
}

/// Builds the account's view of the node, and returns the GPU cards that are closed in it.
pub(super) fn confine(
    directory: &Path,
    launch: &Launch,
    isolation: &Isolation,
) -> io::Result<Vec<u32>> {
    let launch_text = serde_json::to_string(launch)?;
    if launch_text.contains(termination_log::DEFAULT_PATH) {
        // The shim mounts the replica's own file there, but may not create the mount point.
        let _ = File::create_new(termination_log::DEFAULT_PATH);
    }
    name_ids(directory, launch, isolation)?;
    if !names_shared_memory(launch, &format!("{launch_text} {}/", directory.display())) {
        mount_shared_memory(isolation.confinement.account.uid)?;
    }
    // Linux knows this spelling since 5.8. Before that, the option would apply to the host as well.
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let _ = mount(Some("proc"), "/proc", Some("proc"), flags, Some("hidepid=invisible"));
    match launch.gpu_isolation {
        GpuIsolation::Mounts => isolation.confinement.enter_namespace(),
        GpuIsolation::DeviceCgroup | GpuIsolation::Off => {
            isolation.confinement.enter_namespace_with_all_cards().map(|()| Vec::new())
        }
    }
}

/// Adds the ids that no database knows to the replica's `/etc/passwd` and `/etc/group`, because
/// programs such as `ssh` and `mpirun` look them up.
fn name_ids(directory: &Path, launch: &Launch, isolation: &Isolation) -> io::Result<()> {
    let extend = |name: &str, line: String| -> io::Result<()> {
        let host = Path::new("/etc").join(name);
        let own = directory.join(name);
        let Ok(entries) = fs::read_to_string(&host) else { return Ok(()) };
        fs::write(&own, format!("{}\n{line}\n", entries.trim_end()))?;
        fs::set_permissions(&own, Permissions::from_mode(0o644))?;
        bind(&own, &host)
    };
    let account = &isolation.confinement.account;
    if isolation.is_numeric {
        let name = &account.name;
        let home = account.home.display();
        extend("passwd", format!("{name}:x:{}:{}::{home}:/bin/sh", account.uid, account.gid))?;
    }
    let namespace = launch.spec.job.namespace.as_str();
    extend("group", format!("muster-{namespace}:x:{}:", isolation.namespace_group))
}

/// The replicas of a gang share it, because NCCL and gloo use it between them.
fn mount_shared_memory(uid: u32) -> io::Result<()> {
    let root = Path::new(SHARED_MEMORY_ROOT);
    let Some(host) = root.parent().filter(|host| host.is_dir()) else { return Ok(()) };
    let _ = DirBuilder::new().mode(0o700).create(root);
    let found = fs::symlink_metadata(root)?;
    if !found.is_dir() || found.uid() != 0 || found.mode() & 0o077 != 0 {
        return Err(io::Error::other(format!(
            "{SHARED_MEMORY_ROOT} must be a directory that only root may enter; remove it"
        )));
    }
    let own = root.join(uid.to_string());
    fs::create_dir_all(&own)?;
    fs::set_permissions(&own, Permissions::from_mode(0o1777))?;
    bind(&own, host)
}
