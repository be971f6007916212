//! The folder in which a trial keeps its checkpoints. All of the job's replicas and generations on
//! this node share it.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use muster_model::LaunchSpec;
use muster_privileges::{Account, ownership};
use muster_shim::Failure;

use super::shared::{Key, Shared};

/// If the pod has a trial folder, creates it unless it exists, and points the volume to it. The
/// folder belongs to `account`, if there is one.
pub(crate) async fn create(
    shared: &Arc<Shared>,
    key: Key,
    mut spec: LaunchSpec,
    account: Option<&Account>,
) -> Result<LaunchSpec, Failure> {
    if spec.role.pod.trial_folder().is_none() {
        return Ok(spec);
    }
    let guard = shared.locks.get(&spec.job_uid.0, &BTreeMap::new()).lock.lock_owned().await;
    let shared = Arc::clone(shared);
    let account = account.cloned();
    // The lock moves along because this work continues if the replica is stopped.
    let creating = tokio::task::spawn_blocking(move || {
        let _guard = guard;
        let folder = shared.data.trial_folder_of(&spec.job_uid);
        if !folder.exists() {
            shared
                .replicas
                .report_progress(key, "copying the checkpoints of the parent trial".to_owned());
            fill(&shared, &spec, account.as_ref(), &folder)?;
        }
        spec.role.pod.place_trial_folder(&folder.to_string_lossy());
        Ok(spec)
    });
    creating.await.unwrap_or_else(|panic| {
        Err(Failure::transient(format!("creating the trial's folder has failed: {panic}")))
    })
}

/// Builds the folder in a place that no job can reach, and moves it to `folder` once it is
/// complete.
fn fill(
    shared: &Shared,
    spec: &LaunchSpec,
    account: Option<&Account>,
    folder: &Path,
) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::transient(format!("{}: {error}", folder.display()));
    let staging = folder.with_extension("new");
    let staged = staging.join("folder");

    // The job's folders are removed together with its logs.
    muster_disk::create_private_dir(&shared.data.logs_of(&spec.job_uid))
        .and_then(|()| muster_disk::remove_tree(&staging))
        .and_then(|()| muster_disk::create_private_dir(&staged))
        .map_err(failed)?;

    if spec.role.pod.options().parent_job().is_some() {
        shared.sources.fetch_parent_folder(spec, &staged).map_err(|error| Failure {
            reason: format!(
                "the checkpoints of the parent trial cannot be copied: {}",
                error.reason
            ),
            permanent: error.permanent,
            cause: None,
        })?;
    }

    fs::set_permissions(&staged, Permissions::from_mode(0o777))
        .and_then(|()| account.map_or(Ok(()), |account| ownership::give(&staged, account)))
        .and_then(|()| fs::rename(&staged, folder))
        .and_then(|()| muster_disk::remove_tree(&staging))
        .map_err(failed)
}
