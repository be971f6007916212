//! The folder that was sent for a job: one copy for all of its replicas on this node, in all generations.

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
use crate::runtime::contract::{Seen, WorkingFolder};

/// Where the name of the folder stands that the copy was made of.
const NAME: &str = "name";

/// Lets a replica start in the job's copy, if its folder was sent.
pub(super) async fn bring(
    shared: &Arc<Shared>,
    key: Key,
    mut spec: LaunchSpec,
) -> Result<LaunchSpec, Failure> {
    let Some(name) = spec.role.pod.options().folder().map(str::to_owned) else { return Ok(spec) };
    let folder = shared.data.folder_of(&spec.job_uid);
    let copy = copy(&folder, spec.submit_dir.as_deref());
    let turn = shared.turns.of(&spec.job_uid.0, &BTreeMap::new()).lock.lock_owned().await;
    // A job that was suspended may go on with another one.
    let before = fs::read_to_string(folder.join(NAME)).ok().filter(|_| copy.exists());
    if before.as_ref() != Some(&name) {
        if before.is_none() && spec.fence.generation > Generation(1) {
            let text = format!(
                "{} starts in a new copy of its folder; what was written on other nodes is not in it",
                spec.short_name
            );
            shared.tell(key, Seen::Notice { text }).await;
        }
        shared.mention(key, "fetching the folder that the job runs in".to_owned());
        let logs = shared.data.logs_of(&spec.job_uid);
        let (asked, images, to) = (spec.clone(), Arc::clone(&shared.images), copy.clone());
        let brought = tokio::task::spawn_blocking(move || {
            // Held here, because the work goes on when the replica is stopped.
            let _turn = turn;
            let failed = |error| Failure::passing(format!("{}: {error}", folder.display()));
            if before.is_none() {
                // What an agent that was killed had begun is worth nothing.
                sweep::remove_directory(&folder).map_err(failed)?;
            }
            // Both go when the job is forgotten.
            directory::make(&logs).and_then(|()| directory::make(&folder)).map_err(failed)?;
            let brought = images.folder(&asked, &name, before.as_deref(), &to);
            brought.map_err(|error| Failure {
                why: error.why,
                permanent: error.permanent,
                cause: None,
            })?;
            fs::write(folder.join(NAME), name).map_err(failed)
        });
        brought.await.unwrap_or_else(|panic| {
            Err(Failure::passing(format!("fetching the job's folder has failed: {panic}")))
        })?;
    }
    spec.submit_dir = Some(copy.to_string_lossy().into_owned());
    Ok(spec)
}

/// The copy is called as the original: programs show the name.
fn copy(folder: &Path, submit_dir: Option<&str>) -> PathBuf {
    let name = submit_dir.and_then(|path| Path::new(path).file_name());
    folder.join("copy").join(name.unwrap_or(OsStr::new("folder")))
}

/// The copy, or else the directory that the job was submitted from.
pub(super) fn of_job(folder: &Path, submitted: &Path) -> WorkingFolder {
    match fs::read_to_string(folder.join(NAME)) {
        Ok(name) => WorkingFolder { path: copy(folder, submitted.to_str()), sent: Some(name) },
        Err(_) => WorkingFolder { path: submitted.to_owned(), sent: None },
    }
}
