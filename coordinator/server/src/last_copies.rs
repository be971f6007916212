//! Decides whether a deletion would destroy the last copy of a result.
//!
//! Every deletion that no user has asked for by name goes through [`of`], and takes place only if
//! the answer is [`LastCopies::Absent`].

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use muster_folders::outputs::Entry;
use muster_kinds::ResourceStatus as _;
use muster_kinds::pipelines::{RUNS, RunStatus};
use muster_model::{GangPhase, JobId, NodeId, ObjectKey, Uid};
use muster_pipelines::{CLAIM_ROOT, written_entries};
pub(crate) use muster_proto::v1::LastCopies;
use muster_state::{DataKey, DataPhase, Job, Owned, Place, State};
use tokio::time::timeout;

use crate::data::DataContext;

/// How long the nodes of a job may take to examine its files.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// How many nodes of one job are asked at once.
const MAX_CONCURRENT_QUESTIONS: usize = 8;

/// Examines a job, or an object with everything that it owns.
pub(crate) async fn of(context: &DataContext, state: &State, target: &Owned) -> LastCopies {
    let mut pending = vec![target.clone()];
    let mut seen = BTreeSet::new();
    while let Some(item) = pending.pop() {
        let found = match &item {
            Owned::Job(job) => of_job(context, state, *job).await,
            Owned::Object(key) => {
                let Some(object) = state.tables().objects.get(key) else { continue };
                // Owner references may form a cycle.
                if seen.insert(&object.uid) {
                    pending.extend(state.owned(&object.uid));
                }
                of_artifacts(&context.pipeline_root, state, key)
            }
        };
        if found != LastCopies::Absent {
            return found;
        }
    }
    LastCopies::Absent
}

/// Examines the artifacts of a pipeline run. Only those in the coordinator's `root` or in the claim
/// for artifacts are deleted with it.
fn of_artifacts(root: &str, state: &State, key: &ObjectKey) -> LastCopies {
    let Some(run) = state.tables().objects.get(key) else { return LastCopies::Absent };
    if key.resource != RUNS {
        return LastCopies::Absent;
    }
    let Ok(status) = RunStatus::read(key, run.status.as_deref()) else {
        return LastCopies::Unknown;
    };
    let is_cleaned = |path: &str| {
        let path = path.trim_start_matches("file://");
        let is_below = |top: &str| Path::new(path).starts_with(top);
        path.starts_with('/') && (is_below(root) || is_below(CLAIM_ROOT))
    };

    let has_written = |item| {
        let Owned::Job(id) = item else { return false };
        let outputs = state.tables().outputs.get(&id);
        outputs.is_some_and(|outputs| written_entries(&outputs.values).next().is_some())
    };
    // A reused artifact belongs to the runs that use it once its own run is gone.
    let has_inherited = status.cached.values().any(|result| {
        is_cleaned(&result.folder)
            && written_entries(&result.files).next().is_some()
            && state.job_by_uid(&Uid(result.step.clone())).is_none()
    });
    if has_inherited || is_cleaned(&status.pipeline_root) && state.owned(&run.uid).any(has_written)
    {
        return LastCopies::Present;
    }
    LastCopies::Absent
}

async fn of_job(context: &DataContext, state: &State, id: JobId) -> LastCopies {
    // An archived job stays unpacked for as long as the copy of the state exists.
    let state = state.clone();
    let Some(job) = state.job(id) else { return LastCopies::Absent };
    let has_stopped = state.gang(id).is_some_and(|gang| gang.phase == GangPhase::Released);
    if !has_stopped || is_being_moved(&state, job) {
        return LastCopies::Unknown;
    }

    let asking = async {
        match in_workspaces(context, &state, job).await {
            LastCopies::Absent => in_place(context, &state, job).await,
            found => found,
        }
    };
    timeout(ANSWER_TIMEOUT, asking).await.unwrap_or(LastCopies::Unknown)
}

/// Files on their way may have left one node when it is asked, and not have reached the other.
fn is_being_moved(state: &State, job: &Job) -> bool {
    let keys = [DataKey::outputs(job, Place::Shared), DataKey::logs(job, Place::Shared)];
    let mut records = keys.iter().flat_map(|key| state.copies_of(key));
    records.any(|(_, record)| matches!(record.phase, DataPhase::Moving { .. }))
}

/// Examines what a job has written in its private workspaces and temporary folders.
async fn in_workspaces(context: &DataContext, state: &State, job: &Job) -> LastCopies {
    let listing = context.calls.all_nodes_for_outputs(state, job).list().await;
    if listing.files().next().is_some() || listing.has_remains() {
        return LastCopies::Present;
    }
    listing.require_all_nodes().map_or(LastCopies::Unknown, |()| LastCopies::Absent)
}

/// Examines the copies of what a run has written in the user's folders. Each start may have left
/// some on its own node.
async fn in_place(context: &DataContext, state: &State, job: &Job) -> LastCopies {
    if state.observation(job.id).is_none() {
        return LastCopies::Absent;
    }
    let ask = |node: NodeId| {
        let node = context.calls.node_with_list(state, job, node);
        async move { node.written().await }
    };
    let questions: Vec<_> = state.possible_holders(job).into_iter().map(ask).collect();
    let mut answers = stream::iter(questions).buffer_unordered(MAX_CONCURRENT_QUESTIONS);

    let mut found = LastCopies::Absent;
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(entries) if entries.iter().any(Entry::may_be_only_copy) => {
                return LastCopies::Present;
            }
            Ok(_) => {}
            Err(_) => found = LastCopies::Unknown,
        }
    }
    found
}
