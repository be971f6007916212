//! The writes that only an array accepts: deleting a pod, and changing the parallelism.

use muster_kinds::{Admission, Rejection, Resource};
use muster_model::{
    FieldError, FieldPath, GangSpec, Problem, Rank, RankSet, ReplicaId, RequestId, Uid,
};
use muster_state::{Body, CancelIndexes, State};
use serde_json::Value;

use super::existing::Existing;
use super::refusal::Refusal;
use super::request::WriteError;
use super::{Deletion, Writer, simulate};
use crate::objects::{jobs_behind_name, pod_name, pod_uid};

const PARALLELISM: &str = "/spec/parallelism";

impl Writer {
    /// Cancels the index that a pod belongs to, and returns the pod's uid.
    pub(super) async fn delete_index(
        &self,
        request: Option<RequestId>,
        state: &State,
        deletion: &Deletion,
    ) -> Result<Uid, WriteError> {
        let id = index_of_pod(state, &deletion.namespace, &deletion.name);
        let id = id.ok_or(Refusal::NotFound)?;
        let (job, gang) = state.job(id.job).zip(state.gang(id.job)).ok_or(Refusal::NotFound)?;
        let attempt = state.replica(id).map_or(gang.attempt, |replica| replica.fence.attempt);
        let uid = Uid(pod_uid(job, id.rank, attempt));
        if let Some(expected) = deletion.uid.as_ref().filter(|expected| **expected != uid) {
            return Err(Refusal::UidMismatch { expected: expected.0.clone(), actual: uid }.into());
        }
        if !state.unfinished_indexes(id.job).contains(id.rank) {
            let message = format!("its index has ended; the pod goes with job {}", job.key.name);
            return Err(Refusal::Forbidden(message).into());
        }

        let ranks = RankSet::from_iter([id.rank]);
        let body = Body::CancelIndexes(CancelIndexes { job: id.job, ranks, grace: deletion.grace });
        if deletion.dry_run {
            simulate(state, body)?;
        } else {
            self.driver.submit(request, body).await?;
        }
        Ok(uid)
    }
}

fn index_of_pod(state: &State, namespace: &str, name: &str) -> Option<ReplicaId> {
    let rank = Rank(name.rsplit_once('-')?.1.parse().ok()?);
    let is_owner = |id: &_| {
        state.job(*id).zip(state.status(*id)).is_some_and(|(job, status)| {
            job.gang.scheduling.array.is_some()
                && pod_name(job, rank) == name
                && !status.cancelled_indexes.contains(rank)
        })
    };
    let job = jobs_behind_name(state, Some(namespace), name).into_iter().find(is_owner)?;
    Some(ReplicaId { job, rank })
}

/// Whether an update changes the parallelism of an array that stays one, and none of its pods.
pub(super) fn only_throttles(
    resource: Resource,
    old: &Existing,
    new: &Value,
    new_gang: &GangSpec,
) -> bool {
    let is_array = |gang: &GangSpec| gang.scheduling.array.is_some();
    if !is_array(new_gang) || !old.job.as_ref().is_some_and(|job| is_array(&job.gang)) {
        return false;
    }
    let mut throttled = old.manifest.clone();
    throttled["spec"]["parallelism"] = new["spec"]["parallelism"].clone();
    old.job.as_ref().is_some_and(|job| job.gang.size() == new_gang.size())
        && resource.keeps_gang(&throttled, new)
}

/// Refuses a new parallelism for a job that is neither stopped nor an array. The manifest alone
/// does not tell whether a job is one.
pub(super) fn check_parallelism(
    resource: Resource,
    old: &Existing,
    admission: &Admission,
) -> Result<(), Refusal> {
    let (Some(job), Admission::Job(new)) = (&old.job, admission) else { return Ok(()) };
    let is_stopped = job.gang.run_policy.suspend || resource.resumes(&old.manifest, &new.manifest);
    if is_stopped
        || old.manifest.pointer(PARALLELISM) == new.manifest.pointer(PARALLELISM)
        || only_throttles(resource, old, &new.manifest, &new.gang)
    {
        return Ok(());
    }

    let advice = if job.gang.scheduling.array.is_some() {
        "must stay below completions while the array runs, unless it has the scheduling policy basic"
    } else {
        "can change only while the job is suspended, or if it is an array"
    };
    let path = FieldPath::root().field("spec").field("parallelism");
    let errors = vec![FieldError::new(path, Problem::Forbidden, advice)];
    Err(Rejection::Invalid { object: format!("Job {}", job.key.name), errors }.into())
}
