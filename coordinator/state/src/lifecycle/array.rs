//! Arrays: indexes start, stop and fail one by one, and each frees its slot when it exits.
//!
//! The gang of an array runs from its first index on, even while all others wait. Its fence stays
//! the same, and the fence of an index counts up with each run of that index.

use muster_model::{
    Admission, Exit, ExitStatus, Fence, GangPhase, JobId, JobPhase, Millis, Rank, RankSet,
    ReplicaId, RoleIndex, Severity, Slot, Timestamp,
};

use super::evict::set_eviction_timer;
use super::restart::CLOCK_TOLERANCE;
use super::{failures, finish, run_time, set_gang_phase, set_job_phase};
use crate::array::{IndexGroup, IndexPhase, IndexRun, IndexStop, index_time_limit};
use crate::draft::Draft;
use crate::messages;
use crate::record::{Failure, OpenRendezvous, Replica, RoleTally, TimerKey, TimerKind, replica_id};

pub(crate) fn is_array(draft: &Draft<'_>, job: JobId) -> bool {
    draft.expect_job(job).gang.scheduling.array.is_some()
}

/// Returns the indexes in a group of phases, in the order of ranks.
fn indexes_in(draft: &Draft<'_>, job: JobId, group: IndexGroup) -> Vec<ReplicaId> {
    let stored = draft.base.indexes_in(job, group).map(|(id, _)| id);
    let mut ids: Vec<ReplicaId> = stored.chain(draft.changed_replicas(job)).collect();
    ids.sort_unstable();
    ids.dedup();
    ids.retain(|id| draft.replica(*id).and_then(Replica::index_group) == Some(group));
    ids
}

/// Returns the indexes that hold a slot and have not been told to stop.
pub(super) fn active_indexes(draft: &Draft<'_>, job: JobId) -> Vec<ReplicaId> {
    let mut ids = indexes_in(draft, job, IndexGroup::InProgress);
    ids.retain(|id| draft.replica(*id).and_then(Replica::index_phase) == Some(IndexPhase::Active));
    ids
}

fn index_run(draft: &Draft<'_>, id: ReplicaId) -> Option<IndexRun> {
    draft.replica(id)?.index.as_deref().copied()
}

/// Writes an index, and makes sure that the array's timer fires in time for it.
fn set_index_run(draft: &mut Draft<'_>, id: ReplicaId, run: IndexRun) {
    let Some(old) = draft.replica(id) else { return };
    let admission = if old.phase.is_exited() { None } else { old.admission.clone() };
    let replica = Replica { index: Some(Box::new(run)), admission, ..old.clone() };
    draft.set_replica(id, Some(replica));
    schedule_timer(draft, id, &run);
}

fn time_limit(draft: &Draft<'_>, id: ReplicaId) -> Option<Millis> {
    let admission = draft.expect_gang(id.job).admission_of(draft.replica(id)?);
    index_time_limit(draft.expect_job(id.job), draft.expect_status(id.job), admission)
}

fn schedule_timer(draft: &mut Draft<'_>, id: ReplicaId, run: &IndexRun) {
    let job = id.job;
    let timer = draft.timer(TimerKey { job, kind: TimerKind::Array });
    let due = run.due(time_limit(draft, id));
    if let Some(due) = due.filter(|due| timer.is_none_or(|timer| *due < timer.at)) {
        draft.set_timer(job, TimerKind::Array, due);
    }
}

/// Records the gang's admission in its live indexes, before later ones get another.
pub(crate) fn keep_admission(draft: &mut Draft<'_>, job: JobId, admission: &Admission) {
    for (id, replica) in draft.base.live_replicas_of(job) {
        if replica.admission.is_none() {
            let admission = Some(Box::new(admission.clone()));
            draft.set_replica(id, Some(Replica { admission, ..replica.clone() }));
        }
    }
}

/// Starts one index on each slot: first those that run again, then new ones.
pub(crate) fn start(draft: &mut Draft<'_>, job: JobId, slots: &[Slot]) {
    let pending = draft.base.indexes_in(job, IndexGroup::Pending).map(|(id, _)| id.rank);
    let unstarted = draft.base.unstarted_indexes(job);
    let ranks: Vec<Rank> = pending.chain(unstarted.iter()).take(slots.len()).collect();
    if !draft.expect_status(job).reopened_indexes.is_empty() {
        let mut status = draft.expect_status(job).clone();
        let started = ranks.iter().copied().collect();
        status.reopened_indexes = status.reopened_indexes.difference(&started);
        draft.set_status(job, Some(status));
    }

    let mut gang = draft.expect_gang(job).clone();
    let is_waiting = gang.phase == GangPhase::Waiting;
    if draft.base.next_new_rank(job) == 0 {
        (gang.attempt, gang.generation) = (gang.attempt.next(), gang.generation.next());
        gang.tally = vec![RoleTally::default()];
    }

    if is_waiting {
        (gang.opened, gang.placed_at, gang.stop_grace) = (Some(draft.now), Some(draft.now), None);
        // Indexes do not connect to each other.
        gang.rendezvous = Some(OpenRendezvous::default());
    }

    let ids: Vec<ReplicaId> = ranks.into_iter().map(|rank| replica_id(job, rank)).collect();
    for (&id, slot) in ids.iter().zip(slots) {
        let mut run = IndexRun {
            phase: IndexPhase::Active,
            since: draft.now,
            earlier_run_time: Millis(0),
            failures: 0,
        };

        let mut fence = gang.fence();
        if let Some((old, earlier)) = draft.replica(id).zip(index_run(draft, id)) {
            *gang.tally[0].slot(&old.phase) -= 1;
            fence = Fence {
                attempt: old.fence.attempt.next(),
                generation: old.fence.generation.next(),
            };
            (run.earlier_run_time, run.failures) = (earlier.earlier_run_time, earlier.failures);
        }

        fence.attempt = crate::restore::unused_attempt(draft, job, fence.attempt);
        gang.tally[0].assigned += 1;
        draft.set_replica(id, Some(Replica::assigned(RoleIndex(0), *slot, fence)));
        set_index_run(draft, id, run);
    }

    draft.set_gang(job, Some(gang));
    crate::outputs::record(draft, job, &ids, true);
    if is_waiting {
        // An event for each later index would push all others out.
        messages::placed(draft, job, slots);
        set_job_phase(draft, job, JobPhase::Starting);
        set_gang_phase(draft, job, GangPhase::Running);
    }

    run_time::update(draft, job);
    set_eviction_timer(draft, job);
}

/// Does not count the time since `from` against the time limits of the active indexes.
pub(crate) fn skip_since(draft: &mut Draft<'_>, job: JobId, from: Timestamp) {
    for id in active_indexes(draft, job) {
        let Some(run) = index_run(draft, id) else { continue };
        let earlier_run_time = Millis(run.earlier_run_time.0 + from.since(run.since).0);
        let since = draft.now;
        set_index_run(draft, id, IndexRun { since, earlier_run_time, ..run });
    }
}

/// Preempts some indexes. They run again later, and this does not count as a failure.
pub(super) fn preempt(draft: &mut Draft<'_>, job: JobId, ranks: &[Rank], reason: String) {
    let ids: Vec<ReplicaId> = ranks.iter().map(|rank| replica_id(job, *rank)).collect();
    let stopped = stop_indexes(draft, &ids, IndexStop::Preempted, None);
    report_interruption(draft, &stopped, "Preempted", &reason);
}

/// Evicts some indexes. They run again later, and this does not count as a failure.
pub(crate) fn evict(draft: &mut Draft<'_>, ids: &[ReplicaId], reason: &str, grace: Option<Millis>) {
    let stopped = stop_indexes(draft, ids, IndexStop::Evicted, grace);
    report_interruption(draft, &stopped, "Evicted", reason);
}

/// Stops an index that is stuck. Its exit then counts as a failure.
pub(crate) fn stop_hung(draft: &mut Draft<'_>, id: ReplicaId, grace: Millis) {
    stop_indexes(draft, &[id], IndexStop::Hung, Some(grace));
}

/// Evicts the youngest indexes above the array's parallelism.
pub(crate) fn evict_surplus(draft: &mut Draft<'_>, job: JobId, reason: &str) {
    let mut ids = active_indexes(draft, job);
    ids.sort_by_key(|id| index_run(draft, *id).map(|run| run.since));
    let allowed = draft.expect_job(job).gang.places(0) as usize;
    evict(draft, ids.get(allowed..).unwrap_or_default(), reason, None);
}

/// Cancels those of `ranks` that have not ended. A live index counts as cancelled once it exits.
pub(crate) fn cancel(draft: &mut Draft<'_>, job: JobId, ranks: &RankSet, grace: Option<Millis>) {
    let ended = ranks.difference(&draft.base.unfinished_indexes(job));
    let unfinished = ranks.difference(&ended);
    let mut live = Vec::new();
    for rank in unfinished.iter() {
        let id = replica_id(job, rank);
        let Some(run) = index_run(draft, id) else { continue };
        let phase = match run.phase {
            IndexPhase::Active => IndexPhase::Stopping { cause: IndexStop::Cancelled, grace },
            IndexPhase::Stopping { grace: current, .. } => {
                let grace = grace.into_iter().chain(current).min();
                IndexPhase::Stopping { cause: IndexStop::Cancelled, grace }
            }
            _ => IndexPhase::Cancelled,
        };
        if phase != IndexPhase::Cancelled {
            live.push(rank);
        }
        set_index_run(draft, id, IndexRun { phase, ..run });
    }
    note_cancelled(draft, job, &unfinished.difference(&live.into_iter().collect()));
    set_eviction_timer(draft, job);

    let mut ranks = unfinished.iter();
    let subject = match (ranks.next(), ranks.next()) {
        (None, _) => return,
        (Some(rank), None) => format!("Index {} was", number(draft, replica_id(job, rank))),
        _ => format!("{} indexes were", unfinished.len()),
    };
    draft.event(job, Severity::Normal, "Cancelled".into(), format!("{subject} cancelled."));
}

fn note_cancelled(draft: &mut Draft<'_>, job: JobId, ranks: &RankSet) {
    let mut status = draft.expect_status(job).clone();
    status.cancelled_indexes = status.cancelled_indexes.union(ranks);
    draft.set_status(job, Some(status));
}

/// Tells the active indexes among `ids` to stop, and returns them. For others that are stopping,
/// this can only shorten the grace period.
fn stop_indexes(
    draft: &mut Draft<'_>,
    ids: &[ReplicaId],
    cause: IndexStop,
    grace: Option<Millis>,
) -> Vec<ReplicaId> {
    let mut stopped = Vec::new();
    for id in ids {
        let Some(run) = index_run(draft, *id) else { continue };
        let pod_grace = draft.expect_job(id.job).gang.role(RoleIndex(0)).pod.termination_grace;
        let phase = match run.phase {
            IndexPhase::Active => {
                stopped.push(*id);
                IndexPhase::Stopping { cause, grace }
            }
            IndexPhase::Stopping { cause, grace: current }
                if grace.is_some_and(|grace| grace < current.unwrap_or(pod_grace)) =>
            {
                IndexPhase::Stopping { cause, grace }
            }
            _ => continue,
        };
        set_index_run(draft, *id, IndexRun { phase, ..run });
    }
    if let Some(id) = ids.first() {
        set_eviction_timer(draft, id.job);
    }
    stopped
}

fn report_interruption(draft: &mut Draft<'_>, stopped: &[ReplicaId], event: &str, reason: &str) {
    let subject = match stopped {
        [] => return,
        [id] => format!("Index {} stops and waits", number(draft, *id)),
        _ => format!("{} indexes stop and wait", stopped.len()),
    };
    let message = format!(
        "{event}: {reason}. {subject} to be scheduled again; this does not count as a failure."
    );
    draft.event(stopped[0].job, Severity::Warning, event.into(), message);
}

/// The number by which the program and its owner know an index.
fn number(draft: &Draft<'_>, id: ReplicaId) -> u32 {
    let pod = &draft.expect_job(id.job).gang.role(RoleIndex(0)).pod;
    pod.options().array_index(id.rank.0).unwrap_or(id.rank.0)
}

/// Decides whether an index that has exited runs again.
pub(super) fn on_exit(draft: &mut Draft<'_>, id: ReplicaId, exit: &Exit) {
    let Some(run) = index_run(draft, id) else { return };
    let job = id.job;
    let has_ended =
        draft.expect_status(job).phase.is_final() || draft.expect_job(job).deleting.is_some();
    let is_overdue = is_overdue(draft, id, &run, exit);
    let earlier_run_time = Millis(run.earlier_run_time.0 + draft.now.since(run.since).0);
    if exit.status.is_success() && !exit.after_stop {
        set_index_run(draft, id, IndexRun { phase: IndexPhase::Succeeded, ..run });
    } else if matches!(run.phase, IndexPhase::Stopping { cause: IndexStop::Cancelled, .. }) {
        set_index_run(draft, id, IndexRun { phase: IndexPhase::Cancelled, ..run });
        note_cancelled(draft, job, &RankSet::from_iter([id.rank]));
    } else if !has_ended && matches!(run.phase, IndexPhase::Stopping { cause: IndexStop::Hung, .. })
    {
        let status = ExitStatus::Unhealthy { reason: "it was stuck".into() };
        on_failure(draft, id, &Exit { status, after_stop: false, message: None }, false);
    } else if has_ended || exit.after_stop && !is_overdue {
        set_index_run(draft, id, IndexRun { phase: IndexPhase::Pending, earlier_run_time, ..run });
    } else if exit.status == ExitStatus::Lost && !is_overdue {
        let message = format!("Index {} was lost; it runs again.", number(draft, id));
        draft.event(job, Severity::Warning, "IndexFailure".into(), message);
        let phase = retry_phase(draft, job, draft.policy.restarts.backoff_base);
        set_index_run(draft, id, IndexRun { phase, earlier_run_time, ..run });
    } else {
        on_failure(draft, id, exit, is_overdue);
    }
    // The failure of a job that is being stopped may have released it.
    if draft.gang(job).is_some() {
        run_time::update(draft, job);
        if draft.timer(TimerKey { job, kind: TimerKind::Evict }).is_some() {
            set_eviction_timer(draft, job);
        }
    }
}

/// Whether an index was stopped at its time limit, or died of the signal that announces the limit.
fn is_overdue(draft: &Draft<'_>, id: ReplicaId, run: &IndexRun, exit: &Exit) -> bool {
    let job = draft.expect_job(id.job);
    let signal = job.gang.role(RoleIndex(0)).pod.options().signal().ok().flatten();
    let deadline = run.deadline(time_limit(draft, id));
    matches!(run.phase, IndexPhase::Stopping { cause: IndexStop::Overdue, .. })
        || !exit.after_stop
            && signal.zip(deadline).is_some_and(|(signal, deadline)| {
                signal.explains(&exit.status)
                    && signal.due(deadline) <= draft.now.plus(CLOCK_TOLERANCE)
            })
}

fn retry_phase(draft: &Draft<'_>, job: JobId, delay: Millis) -> IndexPhase {
    if delay.0 > 0 && draft.expect_gang(job).phase == GangPhase::Running {
        IndexPhase::Backoff { until: draft.now.plus(delay) }
    } else {
        IndexPhase::Pending
    }
}

/// Retries a failed index, gives it up, or fails the whole array.
fn on_failure(draft: &mut Draft<'_>, id: ReplicaId, exit: &Exit, is_overdue: bool) {
    let Some(run) = index_run(draft, id) else { return };
    let job = id.job;
    let spec = &draft.expect_job(id.job).gang;
    let policy = spec.scheduling.array.unwrap_or_default();
    let mut status = draft.expect_status(job).clone();
    let failures = run.failures + 1;
    let is_over_total = spec
        .run_policy
        .backoff_limit
        .filter(|limit| status.restarts + status.failed_indexes >= *limit);
    let is_final = is_overdue
        || exit.status.is_permanent()
        || is_over_total.is_some()
        || policy.backoff_limit.is_some_and(|limit| failures > limit);
    let cause = describe_failure(draft, id, exit, is_overdue);
    let outlook = if is_final { "" } else { "; it runs again" };
    draft.event(job, Severity::Warning, "IndexFailure".into(), format!("{cause}{outlook}."));

    let phase = if is_final {
        status.failed_indexes += 1;
        let mut gang = draft.expect_gang(job).clone();
        let rank = id.rank;
        let message = Some(cause.clone());
        let exit_status = exit.status.clone();
        gang.failure.get_or_insert(Failure { rank, status: exit_status, count: 1, message });
        draft.set_gang(job, Some(gang));
        IndexPhase::Failed
    } else {
        status.restarts += 1;
        retry_phase(draft, job, draft.policy.restarts.backoff(failures))
    };
    let failed_indexes = status.failed_indexes;
    draft.set_status(job, Some(status));
    set_index_run(draft, id, IndexRun { phase, failures, earlier_run_time: Millis(0), ..run });

    if let Some(limit) = is_over_total {
        let message =
            format!("{cause}; the job has more failures than backoffLimit ({limit}) allows.");
        finish::fail(draft, job, message);
    } else if is_final && policy.backoff_limit.is_none() {
        finish::mark_failed(draft, job, format!("{cause}; it is not tried again."), is_overdue);
    } else if let Some(limit) = policy.max_failed.filter(|limit| failed_indexes > *limit) {
        let message =
            format!("{cause}; more indexes have failed than maxFailedIndexes ({limit}) allows.");
        finish::fail(draft, job, message);
    }
}

fn describe_failure(draft: &Draft<'_>, id: ReplicaId, exit: &Exit, is_overdue: bool) -> String {
    let index = number(draft, id);
    if is_overdue && let Some(limit) = time_limit(draft, id) {
        return format!("Index {index} reached its time limit ({limit})");
    }
    match failures::headline(exit, false) {
        Some(headline) => format!("Index {index} failed ({}): {headline}", exit.status),
        None => format!("Index {index} failed ({})", exit.status),
    }
}

/// Whether every index has ended for good, and some have failed or were cancelled.
pub(super) fn has_failed(draft: &Draft<'_>, job: JobId) -> bool {
    let status = draft.expect_status(job);
    let unsuccessful = status.failed_indexes + status.cancelled_indexes.len();
    let succeeded: u32 = draft.expect_gang(job).tally.iter().map(|role| role.succeeded).sum();
    unsuccessful > 0 && unsuccessful + succeeded >= draft.expect_job(job).gang.size()
}

/// Fails an array for which [`has_failed`] holds.
pub(super) fn fail(draft: &mut Draft<'_>, job: JobId) {
    let failed = draft.expect_status(job).failed_indexes;
    let cancelled = draft.expect_status(job).cancelled_indexes.len();
    let size = draft.expect_job(job).gang.size();
    let first = draft.expect_gang(job).failure.as_ref().and_then(|failure| failure.message.clone());
    let first = first.unwrap_or_default();
    let were = if cancelled == 1 { "was" } else { "were" };
    let message = match (failed, cancelled) {
        (0, _) => format!("{cancelled} of {size} indexes {were} cancelled."),
        (_, 0) => format!("{failed} of {size} indexes failed. {first}."),
        _ => {
            format!("{failed} of {size} indexes failed, and {cancelled} {were} cancelled. {first}.")
        }
    };
    finish::fail(draft, job, message);
}

/// Stops the indexes that have reached their time limit, and ends the backoffs that have elapsed.
pub(crate) fn timer_fired(draft: &mut Draft<'_>, job: JobId) {
    let mut overdue = Vec::new();
    for id in indexes_in(draft, job, IndexGroup::InProgress) {
        let Some(run) = index_run(draft, id) else { continue };
        let due: Option<Timestamp> = run.due(time_limit(draft, id));
        if due.is_none_or(|due| due > draft.now) {
            schedule_timer(draft, id, &run);
        } else if run.phase == IndexPhase::Active {
            overdue.push(id);
        } else {
            set_index_run(draft, id, IndexRun { phase: IndexPhase::Pending, ..run });
        }
    }
    stop_indexes(draft, &overdue, IndexStop::Overdue, None);
}

/// Ends all backoffs of an array that no longer runs, because it then has no timer.
pub(super) fn on_stopping(draft: &mut Draft<'_>, job: JobId) {
    for id in indexes_in(draft, job, IndexGroup::InProgress) {
        if let Some(run @ IndexRun { phase: IndexPhase::Backoff { .. }, .. }) = index_run(draft, id)
        {
            set_index_run(draft, id, IndexRun { phase: IndexPhase::Pending, ..run });
        }
    }
    draft.cancel_timer(job, TimerKind::Array);
}

/// Lets the indexes that have not succeeded run again, with new limits.
pub(super) fn reopen(draft: &mut Draft<'_>, job: JobId) {
    let mut status = draft.expect_status(job).clone();
    let never_reached = RankSet::from(draft.base.next_new_rank(job)..u32::MAX);
    let cancelled = std::mem::take(&mut status.cancelled_indexes).difference(&never_reached);
    let (started, skipped): (Vec<Rank>, Vec<Rank>) =
        cancelled.iter().partition(|rank| draft.replica(replica_id(job, *rank)).is_some());
    status.reopened_indexes = status.reopened_indexes.union(&skipped.into_iter().collect());
    draft.set_status(job, Some(status));

    let groups = [IndexGroup::Pending, IndexGroup::Failed];
    let mut ids = groups.map(|group| indexes_in(draft, job, group)).concat();
    ids.extend(started.into_iter().map(|rank| replica_id(job, rank)));
    for id in ids {
        let phase = IndexPhase::Pending;
        let since = draft.now;
        set_index_run(
            draft,
            id,
            IndexRun { phase, since, earlier_run_time: Millis(0), failures: 0 },
        );
    }
    let mut gang = draft.expect_gang(job).clone();
    gang.failure = None;
    draft.set_gang(job, Some(gang));
}
