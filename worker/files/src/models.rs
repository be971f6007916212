//! The models of a replica, which are fetched before its environment is chosen.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use muster_model::{LaunchSpec, OutputsSource, RunList, Uid};
use muster_models::{CacheLock, InPlaceModel, Node, Store};
use muster_shim::Failure;

use super::merge::mounted;
use super::merge::mounted_runs::MountedRuns;
use super::shared::{Key, Shared};
use super::{directory, rights};
use crate::locks::WorkLock;
use crate::rights::ReplicaAccount;

/// The directory of the cache, in the data directory.
pub const MODELS_DIR: &str = "models";

/// Replaces the pod's model volumes with paths of this node, and lets its account reach them. The
/// leases must be kept until the replica's directory exists. The models that the replica reads in
/// place are added to `in_place`. `variables` say how storage is reached.
pub(crate) async fn provide(
    shared: &Arc<Shared>,
    key: Key,
    mut spec: LaunchSpec,
    chosen: Option<&mut ReplicaAccount>,
    variables: Vec<(String, String)>,
    in_place: &mut Vec<InPlaceModel>,
) -> Result<(LaunchSpec, Vec<CacheLock>), Failure> {
    if !muster_models::is_needed(&spec.role.pod) {
        return Ok((spec, Vec::new()));
    }

    let invalid =
        |error| Failure::permanent(format!("the sources of the job's mounts are invalid: {error}"));
    let sources = OutputsSource::take_from(&mut spec.role.pod.annotations).map_err(invalid)?;
    let lists = RunList::take_from(&mut spec.role.pod.annotations).map_err(invalid)?;

    // The download continues as long as any replica of the revision waits for it.
    let revisions: String = spec.role.pod.models().map(|model| model.revision.as_str()).collect();
    let WorkLock { lock, cancel_guard } = shared.locks.get(&revisions, &BTreeMap::new());
    let guard = match Arc::clone(&lock).try_lock_owned() {
        Ok(guard) => guard,
        Err(_) => {
            let what = if spec.role.pod.is_service() { "its model" } else { "what it mounts" };
            shared.replicas.report_progress(key, format!("waiting for {what}"));
            lock.lock_owned().await
        }
    };

    let cancel = cancel_guard.0.clone();
    let rights = chosen.as_ref().map(|chosen| {
        let mut rights = rights::file_rights(&shared.data, &spec.job_uid, chosen.account.clone());
        rights.paths.extend_from_slice(&chosen.cached_paths);
        rights
    });
    let peer = spec.downloads.holder.clone().or_else(|| spec.fetch_from.clone());
    let task_shared = Arc::clone(shared);
    let providing = tokio::task::spawn_blocking(move || {
        let shared = task_shared;
        let _guard = guard;
        let data = &shared.data;

        let is_cancelled = &|| cancel.is_cancelled();
        let gather = |source: &OutputsSource, path: &str, folder: &Path| {
            mounted::block_on(mounted::gather(&shared, source, path, folder), is_cancelled)
        };
        let node = Node {
            outputs: &sources,
            gather: &gather,
            runs: &MountedRuns { shared: &shared, lists: &lists, is_cancelled },
            store: &Store::new(data.path().join(MODELS_DIR)),
            replica: &data.replica(&directory::name(&spec)),
            claims: &shared.config.claims,
            copies_of: &|job: &Uid| data.copies_of(job),
            variables: &variables,
            isolates_users: shared.config.isolates_users,
            rights: rights.as_ref(),
            cuda_for_vllm: shared.sources.cuda_for_builtin_rule(muster_models::VLLM_IMAGE),
            cuda_for_onnx: shared.sources.cuda_for_builtin_rule(muster_models::ONNX_IMAGE),
            peer: peer.as_deref().and_then(|address| shared.sources.peer(address)),
            unpack_folder: &|spec, folder, target| {
                let unpacked = shared.sources.materialize_folder(spec, folder, None, target);
                unpacked.map_err(|error| error.reason)
            },
            fetch_data_set: &|id, node| shared.sources.data_set(id, node),
            is_cancelled,
            progress: &|text| shared.replicas.report_progress(key, text),
        };

        let provided = muster_models::provide(&mut spec, &node).map_err(|error| Failure {
            reason: error.to_string(),
            permanent: error.is_permanent(),
            cause: error.cause(),
        })?;
        if provided.has_grown {
            shared.sources.enforce_budget();
        }

        Ok::<_, Failure>((spec, provided))
    });

    let (spec, provided) = match providing.await {
        Ok(result) => result?,
        Err(panic) => {
            return Err(Failure::transient(format!("fetching a model has failed: {panic}")));
        }
    };
    for text in provided.notices {
        shared.notify(key, text).await;
    }
    if let Some(chosen) = chosen {
        chosen.cached_paths.extend(provided.paths);
    }

    in_place.extend(provided.in_place);
    Ok((spec, provided.leases))
}

/// Returns why a replica that has loaded these models must not serve them, if one has changed.
pub async fn find_change(models: Vec<InPlaceModel>) -> Option<String> {
    if models.is_empty() {
        return None;
    }
    let check = move || models.iter().try_for_each(InPlaceModel::check_unchanged);
    match tokio::task::spawn_blocking(check).await {
        Ok(result) => result.err().map(|error| error.to_string()),
        Err(panic) => Some(format!("checking a model has failed: {panic}")),
    }
}
