//! The findings of jobs. The leader judges the ranks' reports, which it keeps in memory, and only
//! the beginning and the end of a finding are stored.
//!
//! Events name only the kind of a finding, because a user may be allowed to read them but not the
//! job's logs.

use muster_model::finding::{Finding, FindingKind, FindingPhase, JobFinding};
use muster_model::{
    ExitStatus, Fence, GangPhase, JobId, JobPhase, Millis, Rank, ReplicaId, Severity, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::command::Accepted;
use crate::draft::Draft;
use crate::lifecycle::{self, array};
use crate::record::{Failure, Job, JobStatus};
use crate::state::State;
use crate::{messages, notifications, training};

const MAX_RECORDS: usize = 32;
/// A finding lasts at least this long. The time doubles whenever it returns, which limits the
/// writes and notifications of one that comes and goes.
const MIN_DURATION: Millis = Millis(5000);
const MAX_DOUBLINGS: usize = 7;

/// A stored finding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindingRecord {
    finding: Finding,
    /// See [`Judgement::index`].
    index: Option<Rank>,
    fence: Fence,
    since: Timestamp,
    /// A `Current` one is also past once its processes are; see [`State::findings`].
    phase: FindingPhase,
    /// For [`FindingKind::NotFinite`]: whether the weights are affected, and not only a loss.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_about_weights: bool,
}

/// See [`crate::Body::Judge`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Judgement {
    pub job: JobId,
    /// The replica that was judged, if the job's replicas are independent.
    pub index: Option<Rank>,
    /// The fence of that replica, or else of the gang.
    pub fence: Fence,
    pub findings: Vec<Finding>,
    /// Whether the weights of a rank are NaN or infinite.
    pub has_not_finite_weights: bool,
    /// The kinds that the reports rule out. Missing reports rule out nothing.
    pub absent: Vec<FindingKind>,
    /// Whether no further reports will come.
    pub is_final: bool,
    /// Whether the gang has been stuck for [`State::hang_after`].
    pub must_restart: bool,
}

impl FindingRecord {
    fn belongs_to(&self, judgement: &Judgement) -> bool {
        self.index == judgement.index && self.fence == judgement.fence
    }

    /// Whether a judgement confirms this finding `NotFinite`, but differs about the weights.
    fn differs_about_weights(&self, judgement: &Judgement) -> bool {
        self.belongs_to(judgement)
            && self.phase == FindingPhase::Current
            && self.finding.kind == FindingKind::NotFinite
            && judgement.findings.iter().any(|finding| finding.kind == FindingKind::NotFinite)
            && self.is_about_weights != judgement.has_not_finite_weights
    }

    fn shown(&self, job: &Job, phase: FindingPhase) -> JobFinding {
        let number = |rank: Rank| {
            let listed = job.gang.roles.first()?.pod.options().array_index(rank.0);
            listed.or(Some(rank.0))
        };
        JobFinding {
            finding: self.finding.clone(),
            phase,
            index: self.index.and_then(number),
            generation: self.fence.generation,
            since: self.since,
        }
    }
}

/// Returns the finding with which the current generation of a gang got stuck, and its time, unless
/// the gang has recovered.
pub(crate) fn unresolved_hang(draft: &Draft<'_>, job: JobId) -> Option<(FindingKind, Timestamp)> {
    let fence = draft.expect_gang(job).fence();
    // One hang can have several findings, as when a rank stops after a deadlock.
    let first = draft.expect_status(job).findings.iter().find(|record| {
        let is_of_gang = record.index.is_none() && record.fence == fence;
        is_of_gang && record.phase == FindingPhase::Current && record.finding.kind.is_hang()
    })?;
    Some((first.finding.kind, first.since))
}

impl State {
    /// Returns the latest findings of a job, the oldest first.
    pub fn findings(&self, id: JobId) -> impl Iterator<Item = JobFinding> {
        let records = self.status(id).into_iter().flat_map(|status| &status.findings);
        records.filter_map(move |record| {
            let job = self.job(id)?;
            Some(record.shown(job, self.phase_of_finding(job, record)))
        })
    }

    /// Whether the weights of a job were NaN or infinite when they were last sampled.
    pub fn has_not_finite_weights(&self, id: JobId) -> bool {
        let Some((job, status)) = self.job(id).zip(self.status(id)) else { return false };
        status.findings.iter().any(|record| {
            record.is_about_weights && self.phase_of_finding(job, record) == FindingPhase::Current
        })
    }

    fn phase_of_finding(&self, job: &Job, record: &FindingRecord) -> FindingPhase {
        // An index that has no record any more has not run again.
        let is_latest = self.fence_of(job.id, record.index).is_none_or(|it| it == record.fence);
        let applies = if record.finding.kind.is_about_result() {
            is_latest || job.finished_steps.iter().any(|step| step.fence == record.fence)
        } else {
            is_latest && self.is_running(job.id, record.index)
        };
        match record.phase {
            FindingPhase::Current if !applies => FindingPhase::Past,
            phase => phase,
        }
    }

    /// Returns the current fence of a gang, or of one of its independent replicas.
    pub fn fence_of(&self, job: JobId, index: Option<Rank>) -> Option<Fence> {
        match index {
            Some(rank) => Some(self.replica(ReplicaId { job, rank })?.fence),
            None => Some(self.gang(job)?.fence()),
        }
    }

    /// Whether a gang, or one of its independent replicas, runs and has not been told to stop.
    fn is_running(&self, job: JobId, index: Option<Rank>) -> bool {
        let is_active = |rank| {
            let replica = self.replica(ReplicaId { job, rank });
            replica.is_some_and(|it| !it.phase.is_exited() && !it.is_stopping_index())
        };
        self.gang(job).is_some_and(|gang| gang.phase == GangPhase::Running)
            && index.is_none_or(is_active)
    }

    /// Returns after how long a job that is stuck is restarted, unless its script decides that.
    pub fn hang_after(&self, id: JobId) -> Option<Millis> {
        let training = self.tables().trainings.get(&id);
        if training.is_some_and(|training| training.settings.hang_after.is_some()) {
            return None;
        }
        self.job(id)?.gang.roles.iter().filter_map(|role| role.pod.options().hang_after()).max()
    }

    /// Whether a judgement may change the state. Others need not be submitted.
    pub fn is_news(&self, judgement: &Judgement) -> bool {
        let records = self.status(judgement.job).into_iter().flat_map(|status| &status.findings);
        let changes_weights = records.clone().any(|record| record.differs_about_weights(judgement));
        let current: Vec<&Finding> = records
            .filter(|record| record.belongs_to(judgement) && record.phase == FindingPhase::Current)
            .map(|record| &record.finding)
            .collect();
        let is_known = |new: &Finding| {
            current.iter().any(|old| old.kind == new.kind && old.replica == new.replica)
        };
        judgement.must_restart
            || changes_weights
            || !judgement.findings.iter().all(is_known)
            || current.iter().any(|old| judgement.absent.contains(&old.kind))
    }
}

pub(crate) fn decide(draft: &mut Draft<'_>, judgement: &Judgement) -> Accepted {
    let Judgement { job, index, fence, .. } = *judgement;
    let state = draft.base;
    if state.fence_of(job, index) != Some(fence) {
        return Accepted::Done;
    }

    let is_running = state.is_running(job, index);
    let mut records = draft.expect_status(job).findings.clone();
    let applies = |kind: &FindingKind| is_running || kind.is_about_result();
    for kind in FindingKind::ALL.into_iter().filter(applies) {
        update(draft, &mut records, judgement, kind);
    }
    for record in records.iter_mut().filter(|record| record.differs_about_weights(judgement)) {
        record.is_about_weights = judgement.has_not_finite_weights;
    }
    let status = JobStatus { findings: records, ..draft.expect_status(job).clone() };
    draft.set_status(job, Some(status));

    let mut found = judgement.findings.iter().map(|finding| finding.kind).filter(applies);
    if let Some(kind) = found.find(|kind| fails_at(draft, job, *kind)) {
        let message = messages::failed_at_finding(draft, job, kind);
        lifecycle::fail(draft, job, message);
    } else if let Some(limit) = state.hang_after(job)
        && judgement.must_restart
        && is_running
    {
        restart(draft, judgement, limit);
    }
    Accepted::Done
}

/// Returns the findings that a job names in `fail-on`.
fn fatal_kinds(job: &Job) -> impl Iterator<Item = FindingKind> {
    job.gang.roles.iter().filter_map(|role| role.pod.options().fail_on()).flatten()
}

/// Whether a finding ends a job. One that has already ended, or is being stopped by its user, is
/// left as it is.
fn fails_at(draft: &Draft<'_>, id: JobId, kind: FindingKind) -> bool {
    let job = draft.expect_job(id);
    let phase = draft.expect_status(id).phase;
    !phase.is_final()
        && phase != JobPhase::Suspended
        && job.deleting.is_none()
        && fatal_kinds(job).any(|fatal| fatal == kind)
}

/// Begins, ends or replaces the finding of one kind.
fn update(
    draft: &mut Draft<'_>,
    records: &mut Vec<FindingRecord>,
    judgement: &Judgement,
    kind: FindingKind,
) {
    let job = judgement.job;
    let new = judgement.findings.iter().find(|finding| finding.kind == kind);
    let is_same =
        |record: &FindingRecord| record.belongs_to(judgement) && record.finding.kind == kind;
    let count = records.iter().filter(|record| is_same(record)).count();

    let latest = records.iter_mut().rfind(|record| is_same(record));
    if let Some(old) = latest.filter(|old| old.phase == FindingPhase::Current) {
        let min_duration = Millis(MIN_DURATION.0 << (count - 1).min(MAX_DOUBLINGS));
        if draft.now.since(old.since) < min_duration && !judgement.is_final {
            return;
        }
        match new {
            Some(new) if new.replica != old.finding.replica => old.phase = FindingPhase::Past,
            None if judgement.absent.contains(&kind) => {
                old.phase = FindingPhase::Resolved;
                let subject = subject(&old.shown(draft.expect_job(job), old.phase));
                let message = format!("{subject} no longer has the finding {kind}.");
                return draft.event(job, Severity::Normal, "FindingResolved".into(), message);
            }
            _ => return,
        }
    }
    if let Some(new) = new {
        begin(draft, records, judgement, new);
    }
}

fn begin(
    draft: &mut Draft<'_>,
    records: &mut Vec<FindingRecord>,
    judgement: &Judgement,
    finding: &Finding,
) {
    let Judgement { job: id, index, fence, .. } = *judgement;
    let state = draft.base;
    let Some(job) = state.job(id) else { return };
    let kind = finding.kind;
    let is_current =
        |record: &FindingRecord| state.phase_of_finding(job, record) == FindingPhase::Current;
    // One call is enough for the many indexes of an array.
    let is_first = !records.iter().any(|record| record.finding.kind == kind && is_current(record));

    if records.len() >= MAX_RECORDS {
        // A finding that is still being judged would return at once.
        let has_ended = |record: &FindingRecord| !state.is_running(id, record.index);
        let oldest = records.iter().position(|record| !is_current(record));
        let Some(oldest) = oldest.or_else(|| records.iter().position(has_ended)) else { return };
        records.remove(oldest);
    }

    let phase = FindingPhase::Current;
    let mut finding = finding.clone();
    if kind == FindingKind::NotFinite
        && let Some(step) = training::pin_last_finite(draft, id)
    {
        let way_back = messages::last_finite_advice(draft, id, step);
        finding.advice = format!("{} {way_back}", finding.advice);
    }
    let finding = finding.sanitized();
    let record =
        FindingRecord { finding, index, fence, since: draft.now, phase, is_about_weights: false };
    let shown = record.shown(job, phase);
    records.push(record);

    let message = format!(
        "{} has a finding: {}. `muster explain {}` shows the evidence.",
        subject(&shown),
        kind.headline(),
        job.key.name
    );
    draft.event(id, Severity::Warning, kind.as_str().into(), message);
    if is_first {
        notifications::finding_began(draft, id, &shown);
    }
}

fn subject(shown: &JobFinding) -> String {
    shown.index.map_or_else(|| "The job".to_owned(), |index| format!("Index {index}"))
}

fn restart(draft: &mut Draft<'_>, judgement: &Judgement, limit: Millis) {
    let job = judgement.job;
    if let Some(rank) = judgement.index
        && array::is_array(draft, job)
    {
        return array::stop_hung(draft, ReplicaId { job, rank }, training::HANG_STOP_GRACE);
    }

    let blamed = judgement.index.or_else(|| judgement.findings.first()?.replica);
    let reason = format!("no step for {limit}");
    draft.event(job, Severity::Warning, "Hang".into(), format!("The gang hangs, with {reason}."));
    let status = ExitStatus::Unhealthy { reason };
    let failure = Failure { rank: blamed.unwrap_or_default(), status, count: 1, message: None };
    training::restart_hung(draft, job, failure);
}

/// Says once that `hang-after` has no effect on a job.
pub(crate) fn warn_unobserved(draft: &mut Draft<'_>, job: JobId) -> Accepted {
    const REASON: &str = "NotObserved";
    if draft.base.is_running(job, None)
        && draft.base.events_of(job).all(|event| event.reason.0 != REASON)
    {
        let message = "hang-after has no effect so far, because no training has been observed. It \
            needs a Python process that joins a process group of torch or makes an optimizer step.";
        draft.event(job, Severity::Warning, REASON.into(), message.to_owned());
    }
    Accepted::Done
}
