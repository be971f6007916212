//! The folder that was sent with a job. All of the job's replicas and generations on this node
//! share one copy.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_model::{Generation, LaunchSpec};
use muster_shim::Failure;

use super::directory;
use super::shared::{Key, Shared};
use super::sweep;
use crate::runtime::contract::{EventKind, WorkingFolder};

/// The file that holds the name of the folder from which the copy was made.
const NAME_FILE: &str = "name";

/// If the job has a sent folder, creates or updates its copy and makes that the replica's submit
/// directory.
pub(super) async fn materialize(
    shared: &Arc<Shared>,
    key: Key,
    mut spec: LaunchSpec,
) -> Result<LaunchSpec, Failure> {
    let Some(name) = spec.role.pod.options().folder().map(str::to_owned) else { return Ok(spec) };
    let folder = shared.data.folder_of(&spec.job_uid);
    let copy = copy(&folder, spec.submit_dir.as_deref());
    let guard = shared.image_locks.get(&spec.job_uid.0, &BTreeMap::new()).lock.lock_owned().await;
    // A suspended job may resume with a different folder.
    let previous = fs::read_to_string(folder.join(NAME_FILE)).ok().filter(|_| copy.exists());
    if previous.as_ref() != Some(&name) {
        if previous.is_none() && spec.fence.generation > Generation(1) {
            let text = format!(
                "{} starts in a new copy of its folder; what was written on other nodes is not in it",
                spec.short_name
            );
            shared.emit(key, EventKind::Notice { text }).await;
        }
        shared.report_progress(key, "fetching the folder that the job runs in".to_owned());
        let logs = shared.data.logs_of(&spec.job_uid);
        let (task_spec, images, target) = (spec.clone(), Arc::clone(&shared.images), copy.clone());
        let result = tokio::task::spawn_blocking(move || {
            // The lock is held here because this work continues if the replica is stopped.
            let _guard = guard;
            let failed = |error| Failure::transient(format!("{}: {error}", folder.display()));
            if previous.is_none() {
                // Discard any partial copy left by a killed agent.
                sweep::remove_directory(&folder).map_err(failed)?;
            }
            // Both directories are removed when the job is forgotten.
            directory::create_private(&logs)
                .and_then(|()| directory::create_private(&folder))
                .map_err(failed)?;
            let result = images.materialize_folder(&task_spec, &name, previous.as_deref(), &target);
            result.map_err(|error| Failure {
                reason: error.reason,
                permanent: error.permanent,
                cause: None,
            })?;
            fs::write(folder.join(NAME_FILE), name).map_err(failed)
        });
        result.await.unwrap_or_else(|panic| {
            Err(Failure::transient(format!("fetching the job's folder has failed: {panic}")))
        })?;
    }
    spec.submit_dir = Some(copy.to_string_lossy().into_owned());
    Ok(spec)
}

/// Returns the path of the copy. It has the original's name, because programs display that name.
fn copy(folder: &Path, submit_dir: Option<&str>) -> PathBuf {
    let name = submit_dir.and_then(|path| Path::new(path).file_name());
    folder.join("copy").join(name.unwrap_or(OsStr::new("folder")))
}

/// Returns the job's copy if there is one, or else the directory that the job was submitted from.
pub(super) fn working_folder(folder: &Path, submitted: &Path) -> WorkingFolder {
    match fs::read_to_string(folder.join(NAME_FILE)) {
        Ok(name) => WorkingFolder { path: copy(folder, submitted.to_str()), sent: Some(name) },
        Err(_) => WorkingFolder { path: submitted.to_owned(), sent: None },
    }
}
