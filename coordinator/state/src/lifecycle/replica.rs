//! Handles a replica's phase change: updates the tally, records a failure, and advances the gang.

use muster_model::{AfterStop, ConditionType};
use muster_model::{
    Exit, ExitStatus, GangPhase, JobId, JobPhase, Naming, ReplicaId, ReplicaPhase, RestartPolicy,
};

use super::settle::settle;
use super::{array, failures, faults, finish, placement, set_condition, set_job_phase, stop};
use crate::draft::Draft;
use crate::messages;
use crate::record::{Failure, Replica, Survivor};
use crate::training;

/// Sets a replica's phase and applies the consequences.
pub(crate) fn set_replica_phase(draft: &mut Draft<'_>, id: ReplicaId, phase: ReplicaPhase) {
    let Some(old) = draft.replica(id).cloned() else {
        return;
    };
    let mut phase = classify_unordered_stop(draft, id, phase);
    // A replica that exits while paused between generations has not finished its work.
    if old.survivor == Survivor::Paused
        && phase.is_success()
        && let ReplicaPhase::Exited { exit, .. } = &mut phase
    {
        exit.status = ExitStatus::Lost;
    }
    if old.phase == phase || !old.phase.can_become(&phase) {
        return;
    }
    let is_index = old.index.is_some();
    let keeps_slot = !is_index && keeps_slot(draft, id.job, &phase);
    let survivor = if phase.is_exited() { Survivor::No } else { old.survivor };
    let holds_resources = old.holds_resources && (keeps_slot || !phase.is_exited());
    write(draft, id, Replica { phase: phase.clone(), holds_resources, survivor, ..old });

    if matches!(phase, ReplicaPhase::Running { .. }) {
        mark_running_if_deciding(draft, id);
    }
    if let Some(exit) = phase.exit() {
        training::replica_exited(draft, id);
        draft.record_exit(id.job);
        if exit.status.is_success() {
            mark_running_if_deciding(draft, id);
        }
        if is_index {
            array::on_exit(draft, id, exit);
        } else if exit.status.is_success() && !draft.expect_job(id.job).gang.is_service() {
            placement::start_next_rank(draft, id);
        } else {
            handle_failure(draft, id, exit);
        }
    }
    settle(draft, id.job);
}

/// Whether a replica of a gang that has exited keeps its slot for a restart. A finished pod of a
/// `Job` does not, because the others may run for much longer.
fn keeps_slot(draft: &Draft<'_>, job: JobId, phase: &ReplicaPhase) -> bool {
    match draft.expect_gang(job).phase {
        GangPhase::Draining { .. }
        | GangPhase::Finishing
        | GangPhase::Stopping { next: AfterStop::Release | AfterStop::Requeue } => false,
        GangPhase::Running if phase.is_success() => {
            let spec = &draft.expect_job(job).gang;
            spec.is_service()
                || spec.parallelism.is_some()
                || spec.roles.iter().any(|role| role.naming != Naming::Index)
        }
        _ => true,
    }
}

/// Writes a replica and updates its gang's tally.
pub(super) fn write(draft: &mut Draft<'_>, id: ReplicaId, new: Replica) {
    let Some(old) = draft.replica(id).filter(|old| **old != new) else { return };
    let mut gang = draft.expect_gang(id.job).clone();
    let tally = &mut gang.tally[old.role.0];
    *tally.slot(&old.phase) -= 1;
    *tally.slot(&new.phase) += 1;
    gang.paused -= u32::from(old.survivor == Survivor::Paused);
    gang.paused += u32::from(new.survivor == Survivor::Paused);
    draft.set_gang(id.job, Some(gang));
    draft.set_replica(id, Some(new));
}

/// Turns a stop that the coordinator did not order into a loss, whatever the program's exit code.
/// This happens when a shim gets SIGTERM, as at a node's shutdown, or when an agent has lost track
/// of the replica.
fn classify_unordered_stop(draft: &Draft<'_>, id: ReplicaId, phase: ReplicaPhase) -> ReplicaPhase {
    let is_ordered = matches!(
        draft.expect_gang(id.job).phase,
        GangPhase::Stopping { .. } | GangPhase::Draining { .. }
    ) || draft.replica(id).is_some_and(Replica::is_stopping_index);
    match phase {
        ReplicaPhase::Exited { exit, at } if exit.after_stop && !is_ordered => {
            // An agent also kills a rank whose GPU is broken, and that status is known.
            let has_fault = draft.expect_gang(id.job).health.fault.is_some();
            let keeps_status = has_fault && !exit.status.is_success();
            let status = if keeps_status { exit.status } else { ExitStatus::Lost };
            ReplicaPhase::Exited {
                exit: Exit { status, after_stop: false, message: exit.message },
                at,
            }
        }
        other => other,
    }
}

/// Marks the job as running once a replica of its deciding role runs. A very short program may only
/// be reported after it has exited.
pub(super) fn mark_running_if_deciding(draft: &mut Draft<'_>, id: ReplicaId) {
    let job = draft.expect_job(id.job);
    let deciding = job.gang.success.role();
    let is_deciding = draft.replica(id).is_some_and(|replica| replica.role == deciding);
    let is_starting =
        matches!(draft.expect_status(id.job).phase, JobPhase::Starting | JobPhase::Restarting);
    if is_deciding && is_starting && draft.expect_gang(id.job).phase == GangPhase::Running {
        mark_running(draft, id.job);
    }
}

pub(super) fn mark_running(draft: &mut Draft<'_>, job: JobId) {
    set_job_phase(draft, job, JobPhase::Running);
    let message = messages::running(draft, job);
    set_condition(draft, job, ConditionType::Running, true, message);
}

/// Handles a failed rank. The consequence for the job is decided once the whole gang has stopped,
/// because only then is it known which rank caused the failure. A permanent failure, or any failure
/// under `restartPolicy: Never`, fails the job immediately.
fn handle_failure(draft: &mut Draft<'_>, id: ReplicaId, exit: &Exit) {
    let phase = draft.expect_gang(id.job).phase;
    let is_evaluation_pending =
        matches!(phase, GangPhase::Stopping { next: AfterStop::EvaluateFailure });
    let live = matches!(phase, GangPhase::Preparing | GangPhase::Running);
    let is_decided =
        phase == GangPhase::Finishing || draft.expect_status(id.job).phase == JobPhase::Succeeded;
    if !exit.after_stop && is_decided {
        // The job succeeds anyway, but its owner should know that this rank did not finish.
        messages::rank_failed_despite_success(draft, id, exit);
    }
    if exit.after_stop || !(live || is_evaluation_pending) {
        return;
    }
    blame(draft, id, exit);
    messages::rank_failed(draft, id, exit);
    let role = draft.replica(id).map(|replica| replica.role);
    let policy = role.map(|role| draft.expect_job(id.job).gang.role(role).restart);
    let is_permanent = exit.status.is_permanent() && !faults::excuses_failure(draft, id.job);
    let is_final = is_permanent || policy == Some(RestartPolicy::Never);
    if is_final && !draft.expect_job(id.job).gang.is_service() {
        failures::record(draft, id.job);
        let message = messages::failure_is_final(draft, id.job);
        finish::fail(draft, id.job, message);
    } else if live {
        stop(draft, id.job, AfterStop::EvaluateFailure);
    }
}

/// Records the failure, and blames one of the ranks that have failed so far.
fn blame(draft: &mut Draft<'_>, id: ReplicaId, exit: &Exit) {
    let mut gang = draft.expect_gang(id.job).clone();
    let message = failures::headline(exit, draft.expect_job(id.job).gang.is_service());
    let failure = Failure { rank: id.rank, status: exit.status.clone(), count: 1, message };
    gang.failure = Some(failure.after(gang.failure.take()));
    draft.set_gang(id.job, Some(gang));
}
