//! No job fails for a hardware fault: it restarts on healthy GPUs, or waits for some, and the
//! restart is not counted. The exceptions are gangs that must not restart, and those that have used
//! up their restarts for faults.

use muster_model::{JobPhase, RestartPolicy};
use muster_state::{Change, Changes};

use crate::gpu_faults::FAULT_EXIT;
use crate::history::History;
use crate::violation::{Violation, ensure};

/// The documented number of consecutive restarts for faults.
const FAULT_RESTARTS: u32 = 5;

/// Call this after the entry was added to the history.
pub(crate) fn are_not_blamed_on_jobs(
    history: &History,
    changes: &Changes,
) -> Result<(), Violation> {
    for change in changes.iter() {
        let Change::Status(id, Some(after)) = change else { continue };
        let Some(before) = history.before.status(*id) else { continue };
        let Some((job, gang)) = history.before.job(*id).zip(history.before.gang(*id)) else {
            continue;
        };
        let Some(failure) = after.failures.last() else { continue };

        let is_new = before.failures.last() != Some(failure);
        let is_fault = failure.cause.contains(&format!("with {FAULT_EXIT}"));
        let may_restart = job.gang.roles.iter().all(|role| role.restart != RestartPolicy::Never);
        if is_new && is_fault && may_restart && gang.health.fault_streak < FAULT_RESTARTS {
            let is_excused = after.phase != JobPhase::Failed && after.restarts == before.restarts;
            ensure(is_excused, "no job fails for a hardware fault", || {
                format!(
                    "job {id} is {:?} after {} restarts: {failure:?}",
                    after.phase, after.restarts
                )
            })?;
        }
    }
    Ok(())
}
