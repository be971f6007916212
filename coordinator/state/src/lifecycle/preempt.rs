//! Preemption: a gang gives up all its slots, or an elastic gang some of them, for another job.
//! Like an eviction, this saves a checkpoint first and does not count as a failure.

use muster_model::{
    AfterStop, ConditionType, GangPhase, JobId, JobPhase, Rank, Victim, seeded_bug,
};

use super::{finish, set_condition, set_job_phase, stop};
use crate::draft::Draft;
use crate::record::{Gang, Preemption};
use crate::{messages, training};

/// Preempts a placed gang. The victim's ranks must be sorted.
pub(crate) fn preempt(draft: &mut Draft<'_>, victim: &Victim, preemptor: JobId) {
    let job = victim.job;
    let gang = draft.expect_gang(job);
    let spec = &draft.expect_job(job).gang;
    let phase = gang.phase;
    if matches!(phase, GangPhase::Draining { .. }) {
        // The job has succeeded, so its remaining ranks only need to be stopped.
        return stop(draft, job, AfterStop::Release);
    }

    if phase == GangPhase::Finishing {
        return finish::succeed(draft, job, finish::StopCause::Interrupted);
    }
    if gang.is_releasing() {
        return;
    }

    let reason = messages::preemption_reason(draft, victim, preemptor);
    if spec.scheduling.array.is_some() && !victim.ranks.is_empty() {
        return super::array::preempt(draft, job, &victim.ranks, reason);
    }

    let earlier = gang.preemption.as_ref().map_or(&victim.ranks, |earlier| &earlier.ranks);
    let mut ranks = merge_given_up(earlier, &victim.ranks);
    // The ranks of a gang under repair are about to change.
    if gang.is_under_repair() || ranks.len() as u32 > shrinkable_replicas(draft, job) {
        ranks.clear();
    }

    let new_size = (!ranks.is_empty()).then(|| spec.size() - ranks.len() as u32);
    let preemption = Some(Preemption { cause: victim.cause, at: draft.now, ranks });
    let gang = Gang { preemption, ..gang.clone() };
    draft.set_gang(job, Some(gang));

    let message = messages::preempted(draft, job, &reason, new_size);
    if seeded_bug("fail_victims") {
        return finish::fail(draft, job, message);
    }

    // A failure that came first is still evaluated. The restart then finds the preemption.
    if phase != (GangPhase::Stopping { next: AfterStop::EvaluateFailure }) {
        set_job_phase(draft, job, JobPhase::Restarting);
        set_condition(draft, job, ConditionType::Restarting, true, message);
        stop(draft, job, if new_size.is_some() { AfterStop::Resize } else { AfterStop::Requeue });
    }
}

/// Returns the sorted union of two lists of ranks to give up. An empty list stands for all ranks.
pub(crate) fn merge_given_up(first: &[Rank], second: &[Rank]) -> Vec<Rank> {
    if first.is_empty() || second.is_empty() {
        return Vec::new();
    }
    let mut ranks = [first, second].concat();
    ranks.sort_unstable();
    ranks.dedup();
    ranks
}

/// How many replicas a placed gang can give up without losing a checkpoint.
pub(crate) fn shrinkable_replicas(draft: &Draft<'_>, job: JobId) -> u32 {
    let spec = &draft.expect_job(job).gang;
    spec.size().saturating_sub(*spec.sizes().start()).min(training::max_shrinkage(draft, job))
}
