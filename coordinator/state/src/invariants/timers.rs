//! A timer exists exactly when a job is waiting for its deadline.

use muster_model::{GangPhase, JobId, Timestamp};

use super::{Violation, violated};
use crate::array::IndexPhase;
use crate::lifecycle::eviction_due;
use crate::record::{Replica, TimerKey, TimerKind, admitted_rules};
use crate::run_time::deadline;
use crate::state::State;
use crate::training::Training;

const NAME: &str = "timers match the phases";

pub(super) fn check(state: &State) -> Result<(), Violation> {
    for (id, gang) in state.tables().gangs.iter() {
        let at = |kind| state.tables().timers.get(&TimerKey { job: *id, kind }).map(|t| t.at);
        let backoff = match gang.phase {
            GangPhase::Backoff { until } => Some(until),
            _ => None,
        };
        let drain = match gang.phase {
            GangPhase::Draining { until } => Some(until),
            _ => None,
        };
        if at(TimerKind::Backoff) != backoff || at(TimerKind::Drain) != drain {
            return violated(NAME, format!("job {id} in {:?}", gang.phase));
        }

        if at(TimerKind::Training) != state.tables().trainings.get(id).and_then(Training::due) {
            return violated(
                NAME,
                format!("job {id}: training timer {:?}", at(TimerKind::Training)),
            );
        }

        let (Some(job), Some(status)) = (state.job(*id), state.status(*id)) else {
            continue;
        };

        let resizes =
            gang.phase == GangPhase::Running && job.gang.size() != *job.gang.sizes().end();
        if at(TimerKind::Resize).is_some() != resizes {
            return violated(NAME, format!("job {id}: resize timer {:?}", at(TimerKind::Resize)));
        }

        if at(TimerKind::Evict) != eviction(state, *id) {
            let has = at(TimerKind::Evict);
            let want = eviction(state, *id);
            return violated(NAME, format!("job {id}: eviction timer {has:?}, not {want:?}"));
        }

        if at(TimerKind::Deadline) != deadline(job, status, gang) {
            return violated(
                NAME,
                format!("job {id}: deadline timer {:?}", at(TimerKind::Deadline)),
            );
        }

        let ttl = job
            .gang
            .run_policy
            .ttl_after_finished
            .and_then(|span| status.completed.map(|end| end.plus(span)));

        // A timer that has fired no longer exists.
        let has_expired = state.expired_at(*id).is_some_and(|end| end <= state.meta().now);
        if at(TimerKind::TimeToLive) != ttl && !has_expired && job.deleting.is_none() {
            return violated(NAME, format!("job {id}: ttl timer {:?}", at(TimerKind::TimeToLive)));
        }
    }

    Ok(())
}

/// When the job's gang must leave a tainted node.
fn eviction(state: &State, id: JobId) -> Option<Timestamp> {
    let job = state.job(id)?;
    let gang = state.gang(id)?;
    let replicas = state.replicas_of(id).map(|(_, replica)| replica);
    let active = replicas
        .filter(|replica| replica.index_phase().is_none_or(|phase| phase == IndexPhase::Active));
    let due = |replica: &Replica| {
        let rules = admitted_rules(job.gang.role(replica.role), gang.admission_of(replica));
        eviction_due(gang, [(&rules, state.node(replica.node)?)])
    };
    active.filter_map(due).min()
}
