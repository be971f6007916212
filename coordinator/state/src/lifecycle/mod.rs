//! The phase transitions of jobs, gangs and replicas. Each transition is a function on the draft.
//! After any change to a gang, [`settle`](settle::settle) decides its next transition.

pub(crate) mod array;
mod evict;
mod expiry;
mod failures;
pub(crate) mod faults;
mod finish;
mod generation;
mod kills;
mod moves;
mod placement;
mod preempt;
mod reopen;
mod repair;
mod replica;
mod resize;
mod restart;
pub(crate) mod run_time;
mod settle;
mod steps;
mod stop;
mod survivors;
mod suspend;
pub(crate) mod threads;
mod timers;

pub(crate) use evict::{
    due as eviction_due, evict, evict_from_tainted, evict_unstarted, update_eviction_timers,
};
pub(crate) use expiry::{expire, retire};
pub(crate) use finish::{
    StopCause, delete, end_quietly, fail, name_stopped_replicas, purge_if_released, succeed,
};
pub(crate) use generation::{next_contents, prepare_generation, restart_now, restart_on};
pub(crate) use placement::{next_attempt, stays_succeeded};
pub(crate) use preempt::{merge_given_up, preempt, shrinkable_replicas};
pub(crate) use reopen::reopen;
pub(crate) use repair::{kept_slots, whole_request};
pub(crate) use replica::set_replica_phase;
pub(crate) use resize::{grow, resize};
pub(crate) use settle::settle;
pub(crate) use steps::{align_steps, is_step_done, reopen_steps, step_name};
pub(crate) use stop::stop;
pub(crate) use survivors::{apply_survival_report, dismiss};
pub(crate) use suspend::{resume, suspend};
pub(crate) use timers::{early_signal, set_time_to_live};

use muster_model::downloads::DownloadMode;
use muster_model::{Condition, ConditionType, GangPhase, JobId, JobPhase};

use crate::draft::Draft;

pub(crate) fn set_job_phase(draft: &mut Draft<'_>, job: JobId, phase: JobPhase) {
    let mut status = draft.expect_status(job).clone();
    status.phase = phase;
    draft.set_status(job, Some(status));
}

/// Sets a gang's phase and updates the timers that depend on it.
pub(crate) fn set_gang_phase(draft: &mut Draft<'_>, job: JobId, phase: GangPhase) {
    let mut gang = draft.expect_gang(job).clone();
    if gang.phase != phase {
        if gang.phase == GangPhase::Preparing {
            // The agents have the data by now, or no longer need it.
            draft.set_contents(job, None);
        }
        if !matches!(phase, GangPhase::Backoff { .. }) {
            gang.nomination = None;
        }
        if matches!(phase, GangPhase::Preparing | GangPhase::Running | GangPhase::Released) {
            gang.preemption = None;
        }
        if !phase.is_placed() {
            gang.downloads.mode = DownloadMode::Hold;
        }
        let old = std::mem::replace(&mut gang.phase, phase);
        gang.since = draft.now;
        draft.set_gang(job, Some(gang));
        run_time::update(draft, job);
        if old == GangPhase::Running && array::is_array(draft, job) {
            array::on_stopping(draft, job);
        }
        evict::set_eviction_timer(draft, job);
        resize::set_timer(draft, job);
    }
}

/// Sets a job condition, deriving its reason from its type.
pub(crate) fn set_condition(
    draft: &mut Draft<'_>,
    job: JobId,
    kind: ConditionType,
    holds: bool,
    message: String,
) {
    write_condition(draft, job, kind, holds, message, false);
}

fn write_condition(
    draft: &mut Draft<'_>,
    job: JobId,
    kind: ConditionType,
    holds: bool,
    message: String,
    overdue: bool,
) {
    let reason = kind.reason(&draft.expect_job(job).key.kind, holds);
    let mut status = draft.expect_status(job).clone();
    let now = draft.now;
    status.conditions.set(Condition {
        kind,
        status: holds,
        reason,
        message,
        updated: now,
        transitioned: now,
        overdue,
    });
    draft.set_status(job, Some(status));
}
