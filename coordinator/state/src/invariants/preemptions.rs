//! Room is held only for a job that waits for it. A victim is on its way out of its slots, and
//! does not fail for having been preempted.

use muster_model::{GangPhase, JobPhase};

use super::{Violation, violated};
use crate::state::State;

pub(super) fn check(state: &State) -> Result<(), Violation> {
    for (id, gang) in state.tables().gangs.iter() {
        let (Some(job), Some(status)) = (state.job(*id), state.status(*id)) else { continue };
        let is_waiting = gang.phase == GangPhase::Waiting || gang.is_under_repair();
        let is_running_array =
            job.gang.scheduling.array.is_some() && gang.phase == GangPhase::Running;
        if gang.nomination.is_some() && !(is_waiting || is_running_array) {
            return violated(
                "only waiting jobs hold room",
                format!("job {id} in {:?}", gang.phase),
            );
        }
        if gang.preemption.is_none() {
            continue;
        }
        if !is_waiting && !matches!(gang.phase, GangPhase::Stopping { .. }) {
            return violated("victims stop", format!("job {id} in {:?}", gang.phase));
        }
        let has_own_cause =
            gang.failure.is_some() || status.conditions.iter().any(|condition| condition.overdue);
        if status.phase == JobPhase::Failed && !has_own_cause {
            return violated("victims do not fail", format!("job {id}"));
        }
    }
    Ok(())
}
