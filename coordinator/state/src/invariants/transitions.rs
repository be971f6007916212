//! Phases follow their state diagrams, and neither fences nor time ever decrease.

use muster_model::{GangPhase, JobPhase, ReplicaPhase};

use super::{Violation, violated};
use crate::record::Survivor;
use crate::state::State;

const NAME: &str = "phases move along the graph";

pub(super) fn check(before: &State, after: &State) -> Result<(), Violation> {
    if after.meta().now < before.meta().now {
        return violated(NAME, "time went back");
    }
    for (id, old) in before.tables().statuses.iter() {
        let Some(new) = after.status(*id) else {
            continue;
        };

        // One decision may pass through an intermediate phase. Both steps must then be valid.
        let through =
            [JobPhase::Running, JobPhase::Restarting, JobPhase::Starting, JobPhase::Queued];
        let reachable = old.phase.can_become(new.phase)
            || through
                .iter()
                .any(|between| old.phase.can_become(*between) && between.can_become(new.phase));

        // Only a request reopens a job, and every such request counts as a change of its spec.
        let spec_generation = |state: &State| state.job(*id).map(|job| job.spec_generation);
        let is_reopened = old.phase.is_final()
            && matches!(new.phase, JobPhase::Suspended | JobPhase::Queued | JobPhase::Succeeded)
            && spec_generation(after) > spec_generation(before);
        if !reachable && !is_reopened {
            return violated(NAME, format!("job {id}: {:?} to {:?}", old.phase, new.phase));
        }
    }

    for (id, old) in before.tables().gangs.iter() {
        let Some(new) = after.gang(*id) else { continue };
        if new.fence() < old.fence() {
            return violated(NAME, format!("job {id}: fence {} to {}", old.fence(), new.fence()));
        }
        let restarted = new.generation != old.generation;
        let reopened = restarted && matches!(new.phase, GangPhase::Preparing | GangPhase::Running);
        let released = matches!(new.phase, GangPhase::Released | GangPhase::Waiting)
            && !matches!(old.phase, GangPhase::Draining { .. });
        let ended = matches!(new.phase, GangPhase::Backoff { .. } | GangPhase::Stopping { .. })
            || matches!(new.phase, GangPhase::Draining { .. } | GangPhase::Finishing);
        if !(old.phase.can_become(new.phase) || reopened || released || ended) {
            return violated(NAME, format!("gang {id}: {:?} to {:?}", old.phase, new.phase));
        }
    }

    for (id, old) in before.tables().replicas.iter() {
        let Some(new) = after.replica(*id) else {
            continue;
        };
        // A surviving replica returns to `Ready`. It may be dismissed in the same decision.
        let pauses =
            old.survivor == Survivor::Able && matches!(new.phase, ReplicaPhase::Ready { .. });
        if new.fence == old.fence && !pauses && !old.phase.can_become(&new.phase) {
            return violated(NAME, format!("replica {id}: {:?} to {:?}", old.phase, new.phase));
        }
    }

    Ok(())
}
