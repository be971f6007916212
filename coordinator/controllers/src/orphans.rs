//! Finds orphans: jobs and objects whose owners are all gone.

use muster_kinds::{Resource, Source};
use muster_model::{ObjectMeta, OwnerReference, ReplicaId, Uid};
use muster_state::{Owned, State};
use serde_json::Value;

/// Returns the manifest of a job or object.
pub(crate) fn manifest_text<'s>(state: &'s State, item: &Owned) -> Option<&'s str> {
    match item {
        Owned::Job(job) => state.job(*job).map(|job| &*job.manifest),
        Owned::Object(key) => state.tables().objects.get(key).map(|object| &*object.json),
    }
}

/// Returns whether a job or object has owner references, and none of those owners exists.
pub(crate) fn is_orphan(state: &State, item: &Owned) -> bool {
    let owners = state.owners_of(item);
    if owners.is_empty() || owners.iter().any(|uid| is_stored(state, uid)) {
        return false;
    }
    // An unreadable manifest may name an owner that is not stored.
    let Some(Ok(object)) = manifest_text(state, item).map(serde_json::from_str::<Value>) else {
        return false;
    };
    !object.owners().any(|owner| may_exist(state, owner))
}

fn is_stored(state: &State, uid: &Uid) -> bool {
    state.job_by_uid(uid).is_some() || state.object_by_uid(uid).is_some()
}

/// Returns whether an owner that is neither a job nor a stored object may exist. An owner of an
/// unknown kind is assumed to exist.
fn may_exist(state: &State, owner: OwnerReference<'_>) -> bool {
    let OwnerReference { api_version, kind, name, uid, .. } = owner;
    let Some(resource) = Resource::of_kind(api_version, kind) else { return true };
    match resource.source() {
        Source::Pods => is_replica(state, uid).unwrap_or(false),
        Source::Nodes => state.node_id(name).is_some_and(|id| uid == format!("node-{id}")),
        // A namespace exists as long as it contains something, such as this dependent.
        Source::Namespaces => true,
        Source::Stored => uid.starts_with("shipped-"),
        Source::Jobs | Source::Workloads | Source::Events | Source::Reviews => false,
    }
}

/// Returns whether a uid, of the form JOB-RANK-ATTEMPT, is that of a current replica's pod.
fn is_replica(state: &State, uid: &str) -> Option<bool> {
    let mut parts = uid.rsplitn(3, '-');
    let attempt = parts.next()?;
    let rank = parts.next()?.parse().ok()?;
    let job = parts.next()?;
    let job = state.job_by_uid(&Uid(job.into()))?;
    let replica = state.replica(ReplicaId { job, rank: muster_model::Rank(rank) })?;
    Some(replica.fence.attempt.to_string() == attempt)
}
