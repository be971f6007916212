//! Keeps the replicas of a set on the same models.
//!
//! Replicas load at the same time, and their source may change in between. The first one that is
//! ready pins its content for the set, and a replica with other content restarts before it gets a
//! request. Content that has never loaded is not pinned, so a broken model can still be corrected.

use muster_model::{JobId, ModelPin, ReplicaId, ReplicaPhase};

use crate::draft::Draft;
use crate::lifecycle;
use crate::owners::Owned;

/// Returns whether a replica that has loaded these models may take requests, and restarts it if
/// not.
pub(crate) fn admit(draft: &mut Draft<'_>, id: ReplicaId, loaded: &[ModelPin]) -> bool {
    let Some(replica) = draft.replica(id) else { return false };
    if !matches!(replica.phase, ReplicaPhase::Running { .. }) {
        return false;
    }

    // Agents repeat their reports, also for replicas that began to serve before there were pins.
    let was_serving = replica.serving;
    let set = jobs_of_set(draft, id.job);
    let known = set.iter().map(|job| pins_of(draft, *job)).find(|pins| !pins.is_empty());
    let pins = known.unwrap_or(loaded).to_vec();
    for job in set {
        if pins_of(draft, job).is_empty() {
            set_pins(draft, job, &pins);
        }
    }

    if was_serving || ModelPin::have_same_content(&pins, loaded) {
        return true;
    }
    let reason = "It has loaded another model than the one that its revision serves".to_owned();
    lifecycle::evict(draft, id.job, reason, None);
    false
}

/// Returns a job, and then the others of its set.
fn jobs_of_set(draft: &Draft<'_>, job: JobId) -> Vec<JobId> {
    let mut jobs = vec![job];
    let Some(service) = draft.expect_job(job).gang.service() else { return jobs };
    for owner in draft.base.owners_of(&Owned::Job(job)) {
        let set = draft.base.service_replicas(owner).filter(|other| other.spec.set == service.set);
        jobs.extend(set.map(|other| other.job.id).filter(|other| *other != job));
    }
    jobs
}

fn pins_of<'d>(draft: &'d Draft<'_>, job: JobId) -> &'d [ModelPin] {
    let service = draft.job(job).and_then(|job| job.gang.service());
    service.map_or(&[], |service| &service.model_pins)
}

fn set_pins(draft: &mut Draft<'_>, id: JobId, pins: &[ModelPin]) {
    let Some(mut job) = draft.job(id).cloned() else { return };
    let Some(service) = &mut job.gang.roles[0].pod.service else { return };
    service.model_pins = pins.to_vec();
    draft.set_job(id, Some(job));
}
