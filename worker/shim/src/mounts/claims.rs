//! PersistentVolumeClaims: directories below one root on each node, which may be a shared file
//! system.

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use muster_host::paths::{NFS, is_shared_file_system};
use muster_model::data::ARTIFACT_CLAIM;
use rustix::fs::statfs;

use crate::failure::Failure;
use crate::record::Launch;

/// Returns the directory of a claim, creating it if necessary, and a notice if it may not be
/// shared.
pub(super) fn directory(
    launch: &Launch,
    claim: &str,
) -> Result<(PathBuf, Option<String>), Failure> {
    let root = &launch.claims;
    let node = &launch.node.name;
    // A missing root suggests an unmounted file system. Creating the directory would hide that.
    if !root.is_dir() {
        return Err(Failure::transient(format!(
            "PersistentVolumeClaim {claim} would be a directory in {}, which does not exist on \
             node {node}; mount it, or start the agent with another --claims-dir",
            root.display()
        )));
    }

    let path = root.join(launch.spec.job.namespace.as_str()).join(claim);
    if launch.isolation.is_some() {
        check_nfs_groups(launch, claim, &path)?;
    }
    let is_new = !path.exists();
    let recorded = launch.spec.claims.get(claim);
    if is_new && recorded.is_some_and(|copy| copy.must_exist) {
        return Err(Failure::transient(format!(
            "the files of PersistentVolumeClaim {claim} are missing from {} on node {node}: mount \
             or restore that directory, or stop this job and accept their loss with `muster disk \
             delete claim/{claim} --node {node} -n {}`",
            path.display(),
            launch.spec.job.namespace,
        )));
    }

    let created = muster_disk::create_private_dir(&path);
    if is_new && launch.isolation.is_some() {
        // The accounts of a namespace share its claims. Another one may have created this claim.
        let _ = fs::set_permissions(&path, Permissions::from_mode(0o2770));
    }

    created.map_err(|error| {
        Failure::transient(format!(
            "cannot create the directory {} of PersistentVolumeClaim {claim} on node {node}: \
             {error}",
            path.display()
        ))
    })?;

    // Without a record, the coordinator has not chosen this node for the claim.
    let is_separate = recorded.is_none_or(|copy| copy.is_extra && copy.inputs.is_none());
    let may_differ = claim != ARTIFACT_CLAIM && is_separate;
    let notice =
        (may_differ && !launch.spec.only_node && !is_shared_file_system(&path)).then(|| {
            format!(
                "PersistentVolumeClaim {claim} is {} on node {node}, on a file system that is not \
             known to be shared: on other nodes it holds other files; start the agents with \
             --claims-dir on one that all of them mount",
                path.display()
            )
        });

    Ok((path, notice))
}

/// Fails if an NFS server denies the access that the namespace's group has to its directory.
fn check_nfs_groups(launch: &Launch, claim: &str, path: &Path) -> Result<(), Failure> {
    let is_denied = fs::metadata(path).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied);
    if !is_denied || !statfs(&launch.claims).is_ok_and(|found| found.f_type as u32 == NFS) {
        return Ok(());
    }
    let Some(Ok(namespace)) = path.parent().map(fs::metadata) else { return Ok(()) };

    Err(Failure::transient(format!(
        "the NFS server denies this job's account access to PersistentVolumeClaim {claim} in {}, \
         which belongs to the group {}; servers on Debian and Ubuntu ignore the groups that \
         clients send until you set `manage-gids=n` in their /etc/nfs.conf and restart nfs-server",
        path.display(),
        namespace.gid()
    )))
}
