//! A job's phase is consistent with its gang's phase, and an open generation has its addresses.

use muster_model::{AfterStop, GangPhase, JobPhase};

use super::{Violation, violated};
use crate::state::State;

const NAME: &str = "job and gang phases fit together";

pub(super) fn check(state: &State) -> Result<(), Violation> {
    for (id, status) in state.tables().statuses.iter() {
        let (Some(gang), Some(job)) = (state.gang(*id), state.job(*id)) else {
            continue;
        };

        let deleting = job.deleting.is_some();
        // The gang is released, and only a finalizer delays the job's deletion.
        let is_held = deleting && job.held && gang.phase == GangPhase::Released;
        let stopping = matches!(gang.phase, GangPhase::Stopping { .. }) || is_held;
        let fits = match status.phase {
            JobPhase::Suspended | JobPhase::Succeeded | JobPhase::Failed => {
                gang.phase != GangPhase::Finishing
            }
            JobPhase::Queued => matches!(
                gang.phase,
                GangPhase::Waiting
                    | GangPhase::Stopping { next: AfterStop::Requeue | AfterStop::Release }
            ),
            JobPhase::Starting => {
                matches!(gang.phase, GangPhase::Preparing | GangPhase::Running) || stopping
            }
            JobPhase::Running => {
                matches!(gang.phase, GangPhase::Running | GangPhase::Finishing) || stopping
            }
            JobPhase::Restarting => {
                stopping
                    || matches!(
                        gang.phase,
                        GangPhase::Backoff { .. } | GangPhase::Preparing | GangPhase::Running
                    )
            }
        };
        if !fits {
            return violated(NAME, format!("job {id}: {:?} with {:?}", status.phase, gang.phase));
        }

        let released = GangPhase::Stopping { next: AfterStop::Release };
        if deleting && gang.phase != released && !is_held {
            return violated(NAME, format!("job {id} is being deleted in {:?}", gang.phase));
        }

        let open = matches!(
            gang.phase,
            GangPhase::Running | GangPhase::Draining { .. } | GangPhase::Finishing
        );
        if open && (gang.rendezvous.is_none() || gang.opened.is_none()) {
            return violated(NAME, format!("job {id} is {:?} without addresses", gang.phase));
        }
    }

    Ok(())
}
