//! An index of an array holds a slot exactly while it lives, and the array's timer is due in time
//! for each index.

use muster_model::GangPhase;

use super::{Violation, violated};
use crate::array::{IndexGroup, IndexPhase};
use crate::record::{TimerKey, TimerKind};
use crate::state::State;

const NAME: &str = "indexes match their replicas";

pub(super) fn check(state: &State) -> Result<(), Violation> {
    for (id, job) in state.tables().jobs.iter() {
        let Some((gang, status)) = state.gang(*id).zip(state.status(*id)) else { continue };
        let timer = state.tables().timers.get(&TimerKey { job: *id, kind: TimerKind::Array });
        let failed = state.indexes_in(*id, IndexGroup::Failed).count();
        let is_running = gang.phase == GangPhase::Running;
        if timer.is_some() && !is_running || failed != status.failed_indexes as usize {
            return violated(NAME, format!("job {id}: timer {timer:?}, {failed} failed indexes"));
        }

        for (replica_id, replica) in state.replicas_of(*id) {
            let is_consistent =
                replica.index.as_ref().map_or(job.gang.scheduling.array.is_none(), |run| {
                    let is_live =
                        matches!(run.phase, IndexPhase::Active | IndexPhase::Stopping { .. });
                    let limit = state.index_time_limit(*id, replica);
                    let is_cancelled = status.cancelled_indexes.contains(replica_id.rank);
                    let has_timer = |due| timer.is_some_and(|timer| timer.at <= due);
                    is_live != replica.phase.is_exited()
                        && is_live == replica.holds_resources
                        && (run.phase == IndexPhase::Succeeded) == replica.phase.is_success()
                        && (run.phase == IndexPhase::Cancelled) == is_cancelled
                        && (is_live || replica.admission.is_none())
                        && (!is_running || run.due(limit).is_none_or(has_timer))
                });

            if !is_consistent {
                return violated(
                    NAME,
                    format!("replica {replica_id}: {replica:?}, timer {timer:?}"),
                );
            }
        }
    }

    Ok(())
}
