//! Decides whether a job restarts or fails, once all ranks of a failed generation have stopped.

use muster_model::{
    ConditionType, ExitStatus, GangPhase, JobId, JobPhase, Millis, ReplicaId, RestartHistory,
    Streaks, Verdict,
};

use super::{
    failures, faults, finish, generation, kills, moves, set_condition, set_gang_phase,
    set_job_phase,
};
use crate::draft::Draft;
use crate::record::{Failure, JobStatus, TimerKind};
use crate::{findings, messages, training};

/// How far a node's clock, by which it sends the early signal, may be ahead of the coordinator's.
pub(super) const CLOCK_TOLERANCE: Millis = Millis(5_000);

/// A replica of a service that was ready, and had run for this long, restarts without delay.
const SERVICE_STABLE_AFTER: Millis = Millis(30_000);

pub(super) fn restart_or_fail(draft: &mut Draft<'_>, job: JobId) {
    failures::record(draft, job);
    let failure = draft.expect_gang(job).failure.clone();
    let failure = failure.expect("a restart is considered only after a rank has failed");
    if faults::excuses_failure(draft, job) {
        return faults::restart(draft, job, &failure);
    }

    let stable = was_stable(draft, job);
    if stable {
        faults::edit_health(draft, job, |health| health.fault_streak = 0);
    }
    moves::after_failure(draft, job, &failure, stable);
    let mut status = draft.expect_status(job).clone();
    let failed_starts = status.program_streak;
    let streaks = Streaks { any: status.streak, program: status.program_streak };
    let streaks = streaks.after(failure.status.cause(), stable);
    (status.streak, status.program_streak) = (streaks.any, streaks.program);
    status.kill_streak = kills::streak_after(draft, job, &failure);

    if draft.expect_job(job).gang.is_service() {
        let replica = draft.replica(ReplicaId { job, rank: failure.rank });
        let was_ready = replica.is_some_and(|replica| replica.serving);
        let has_failed_to_start = !was_ready && failure.status != ExitStatus::Lost;
        status.program_streak = failed_starts.saturating_add(has_failed_to_start.into());
        let opened = draft.expect_gang(job).opened;
        if was_ready && opened.is_some_and(|at| draft.now.since(at) >= SERVICE_STABLE_AFTER) {
            status.streak = 1;
        }
    } else if let Some(message) = fatal_message(draft, job, &failure, &status) {
        draft.set_status(job, Some(status));
        finish::fail(draft, job, message);
        return;
    }
    status.restarts += 1;
    // A preemptor must not wait for its victim's backoff.
    let is_preempted = draft.expect_gang(job).preemption.is_some();
    let delay = if is_preempted { Millis(0) } else { draft.policy.restarts.backoff(status.streak) };
    draft.set_status(job, Some(status));
    set_job_phase(draft, job, JobPhase::Restarting);
    let message = messages::restarting(draft, job, &failure, delay);
    // The condition still holds if the gang has not run since its last restart.
    let mut status = draft.expect_status(job).clone();
    status.conditions.set_message(ConditionType::Restarting, message.clone());
    draft.set_status(job, Some(status));
    set_condition(draft, job, ConditionType::Restarting, true, message);
    moves::announce(draft, job);
    if delay.0 == 0 {
        generation::restart_now(draft, job);
    } else {
        let until = draft.now.plus(delay);
        draft.set_timer(job, TimerKind::Backoff, until);
        set_gang_phase(draft, job, GangPhase::Backoff { until });
    }
}

/// Whether the current generation has run long enough, or come far enough, to end all streaks.
/// Time in which it was stuck does not count, because NCCL's timeout alone is long enough.
pub(super) fn was_stable(draft: &Draft<'_>, job: JobId) -> bool {
    let opened = draft.expect_gang(job).opened;
    let end = findings::unresolved_hang(draft, job).map_or(draft.now, |(_, since)| since);
    opened.is_some_and(|at| end.since(at) >= draft.policy.restarts.stable_after)
        || training::has_advanced(draft, job)
}

/// Returns the failure message if the job must fail instead of restarting.
fn fatal_message(
    draft: &Draft<'_>,
    job: JobId,
    failure: &Failure,
    status: &JobStatus,
) -> Option<String> {
    let spec = &draft.expect_job(job).gang;
    let (role, _) = spec.place(failure.rank)?;
    if let Some((signal, due)) = super::early_signal(draft, job)
        && due <= draft.now.plus(CLOCK_TOLERANCE)
        && signal.explains(&failure.status)
    {
        return Some(messages::ended_by_early_signal(draft, job, signal));
    }
    let origin = spec.role(role).pod.options().origin();
    if spec.role(role).restart.verdict_for(origin, &failure.status) == Verdict::Fail {
        return Some(messages::failure_is_final(draft, job));
    }
    if training::repeats_fault(draft, job) && !moves::is_first_move(draft, job) {
        return Some(messages::repeated_fault(draft, job, failure));
    }
    if let Some(runs) = kills::reached_limit(draft, job, failure, status) {
        return Some(messages::no_progress(draft, job, failure, runs));
    }
    let history = RestartHistory {
        restarts: status.restarts.saturating_sub(draft.expect_job(job).earlier_restarts()),
        program_streak: status.program_streak,
        repeats_at_startup: failures::fails_repeatedly_at_startup(status)
            && !moves::is_first_move(draft, job),
    };
    let limit = draft.policy.restarts.reached(spec.run_policy.backoff_limit, history)?;
    Some(messages::limit_reached(draft, job, failure, limit))
}
