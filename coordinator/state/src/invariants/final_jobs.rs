//! A finished or suspended job releases everything: its gang is released or being released, and
//! exited replicas reserve nothing. A finished job has only cleanup timers.

use muster_model::{AfterStop, GangPhase, JobPhase};

use super::{Violation, violated};
use crate::record::TimerKind;
use crate::state::State;

const NAME: &str = "an ended job holds nothing";

pub(super) fn check(state: &State) -> Result<(), Violation> {
    for (id, status) in state.tables().statuses.iter() {
        if !(status.phase.is_final() || status.phase == JobPhase::Suspended) {
            continue;
        }
        let Some(gang) = state.gang(*id) else {
            continue;
        };

        let is_releasing = matches!(
            gang.phase,
            GangPhase::Released
                | GangPhase::Draining { .. }
                | GangPhase::Stopping { next: AfterStop::Release }
        );

        if !is_releasing {
            return violated(
                NAME,
                format!("job {id} is {:?}, gang {:?}", status.phase, gang.phase),
            );
        }

        for (replica, record) in state.replicas_of(*id) {
            if record.phase.is_exited() && record.holds_resources {
                return violated(
                    NAME,
                    format!("replica {replica} has ended and holds its request"),
                );
            }
        }
    }

    for (key, _) in state.tables().timers.iter() {
        let ended = state.status(key.job).is_some_and(|status| status.phase.is_final());
        let is_cleanup = matches!(key.kind, TimerKind::TimeToLive | TimerKind::Drain);
        // Ranks may save a checkpoint until they have stopped.
        let is_stopping = state.gang(key.job).is_some_and(|gang| gang.phase != GangPhase::Released);
        if ended && !(is_cleanup || key.kind == TimerKind::Training && is_stopping) {
            return violated(NAME, format!("timer {key:?} of an ended job"));
        }
    }

    Ok(())
}
