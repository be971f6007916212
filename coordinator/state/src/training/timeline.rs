//! The progress of each generation of a job, and the resulting goodput.

use std::collections::BTreeMap;

use muster_model::{
    Cause, Checkpoint, Fault, Fence, Generation, JobId, JobPhase, Millis, Rank, ReplicaId,
    STEP_REPORT_INTERVAL, Timestamp, TrainingReport, TrainingStep, supersedes,
};
use serde::{Deserialize, Serialize};

use super::ranks::name;
use crate::draft::Draft;
use crate::messages;
use crate::migration::TimelineCurves;

/// Limit for the stored generations. Older ones still count towards the goodput.
const MAX_SPANS: usize = 32;

/// The history of a job's generations.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Timeline {
    /// The last generations, the oldest first.
    pub spans: Vec<Span>,
    /// The values that rank 0 reported with a recent step.
    pub values: BTreeMap<String, String>,
    /// Empty once the state is migrated.
    #[serde(default, skip_serializing_if = "TimelineCurves::is_empty")]
    pub(crate) curves: TimelineCurves,
    /// The total time for which generations before `spans` held nodes.
    earlier: Millis,
    /// The training time contained in the checkpoint that the last generation resumed from.
    inherited: Millis,
    /// The training time contained in the latest checkpoint.
    saved: Millis,
}

/// The progress of one generation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Span {
    pub fence: Fence,
    /// When the generation started to hold nodes, including the backoff before a restart.
    pub began: Timestamp,
    /// When it reported its first step.
    pub first_step: Option<Timestamp>,
    /// Its training time up to its highest step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stepped: Option<Millis>,
    /// The step that it resumed from.
    pub resumed: Option<TrainingStep>,
    /// The last step that is known.
    pub step: Option<TrainingStep>,
    /// The step of its last checkpoint.
    pub saved: Option<TrainingStep>,
    /// The number of checkpoints that it has committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits: Option<u32>,
    /// The time lost to checkpoints and to restarts by a launcher.
    pub paused: Millis,
    /// The generation's first error, which usually causes the later ones. An error about a lost
    /// peer is replaced by any other error.
    pub fault: Option<FirstFault>,
    /// How it ended.
    pub end: Option<End>,
}

/// See [`Span::fault`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstFault {
    /// The rank of the replica that reported the error.
    #[serde(default)]
    pub rank: Option<Rank>,
    /// The names of the replica and its node.
    pub place: String,
    /// The error.
    pub fault: Fault,
}

/// The end of a generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// When its last rank had stopped.
    pub at: Timestamp,
    #[serde(rename = "how")]
    pub reason: Ending,
}

/// Why a generation ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// The job succeeded.
    Succeeded,
    /// The job was suspended, evicted or deleted, or exceeded its deadline.
    Stopped,
    /// A rank failed, with this description.
    Failed(String),
}

/// How much of a job's time on nodes was productive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Goodput {
    /// The time spent on steps that need not be repeated.
    pub productive: Millis,
    /// The time for which the job held nodes.
    pub held: Millis,
}

impl Span {
    /// When it ended, or else `now`.
    pub fn until(&self, now: Timestamp) -> Timestamp {
        self.end.as_ref().map_or(now, |end| end.at)
    }

    /// Returns the time since its first step, without pauses.
    fn trained(&self, now: Timestamp) -> Option<Millis> {
        Some(self.until(now).since(self.first_step?.plus(self.paused)))
    }
}

impl Timeline {
    /// The goodput so far. Steps since the latest checkpoint count until they are lost.
    pub fn goodput(&self, now: Timestamp) -> Goodput {
        let held: u64 = self.spans.iter().map(|span| span.until(now).since(span.began).0).sum();
        let productive = match self.spans.last().filter(|span| span.first_step.is_some()) {
            // A step that has not ended may never do so.
            Some(Span { end: None, stepped: Some(stepped), .. }) => {
                let limit = Millis(self.inherited.0 + stepped.0 + STEP_REPORT_INTERVAL.0);
                self.trained(now).min(limit.max(self.saved))
            }
            Some(Span { end: None | Some(End { reason: Ending::Succeeded, .. }), .. }) => {
                self.trained(now)
            }
            _ => self.saved,
        };
        Goodput { productive, held: Millis(self.earlier.0 + held) }
    }

    /// Returns the training time contained in the last generation's in-memory state.
    fn trained(&self, now: Timestamp) -> Millis {
        let own = self.spans.last().and_then(|span| span.trained(now));
        Millis(self.inherited.0 + own.unwrap_or_default().0)
    }
}

/// Changes a job's timeline and its unfinished span, which is passed separately.
fn change(
    draft: &mut Draft<'_>,
    job: JobId,
    change: impl FnOnce(&Draft<'_>, &mut Timeline, &mut Span),
) {
    let Some(mut timeline) = draft.timeline(job).cloned() else { return };
    let Some(mut span) = timeline.spans.pop_if(|span| span.end.is_none()) else { return };
    change(draft, &mut timeline, &mut span);
    timeline.spans.push(span);
    draft.set_timeline(job, Some(timeline));
}

pub(super) fn begin(draft: &mut Draft<'_>, job: JobId) {
    let Some(mut timeline) = draft.timeline(job).cloned() else { return };
    let fence = draft.expect_gang(job).fence();
    let now = draft.now;
    let in_place = timeline.spans.last().filter(|last| last.fence.attempt == fence.attempt);
    let began = in_place.map_or(now, |last| last.until(now));
    if timeline.spans.len() == MAX_SPANS {
        let oldest = timeline.spans.remove(0);
        timeline.earlier.0 += oldest.until(now).since(oldest.began).0;
    }
    timeline.inherited = Millis(0);
    timeline.spans.push(Span { fence, began, ..Span::default() });
    draft.set_timeline(job, Some(timeline));
}

pub(super) fn on_reported(draft: &mut Draft<'_>, id: ReplicaId, report: &TrainingReport) {
    if draft.timeline(id.job).is_none() {
        let gang = draft.expect_gang(id.job);
        let span = Span {
            fence: gang.fence(),
            began: gang.opened.unwrap_or(draft.now),
            ..Span::default()
        };
        draft.set_timeline(id.job, Some(Timeline { spans: vec![span], ..Timeline::default() }));
    }

    change(draft, id.job, |draft, timeline, span| {
        span.first_step = span.first_step.or(report.step.map(|_| draft.now));
        let has_stepped = report.step > span.step;
        span.step = span.step.max(report.step);
        if id.rank == Rank(0) {
            span.paused = report.paused;
            timeline.values.clone_from(&report.values);
        }
        if has_stepped {
            span.stepped = span.trained(draft.now);
        }

        // Ignore errors from before the latest checkpoint, because the program has survived them.
        let should_record = |fault: &&Fault| {
            span.fault
                .as_ref()
                .is_none_or(|first| supersedes(&fault.description, &first.fault.description))
                && (fault.step.is_none() || fault.step >= span.saved)
        };

        if let Some(fault) = report.fault.as_ref().filter(should_record) {
            span.fault = Some(FirstFault {
                rank: Some(id.rank),
                place: name(draft, id),
                fault: fault.clone(),
            });
        }
    });
}

/// Forgets the steps of the previous training, because the next one counts its own.
pub(super) fn on_training_changed(draft: &mut Draft<'_>, job: JobId) {
    change(draft, job, |_, _, span| {
        span.resumed = None;
        span.step = None;
        span.saved = None;
        span.fault = None;
    });
}

pub(super) fn on_resumed(draft: &mut Draft<'_>, job: JobId, from: &Checkpoint) {
    change(draft, job, |_, timeline, span| {
        span.resumed = Some(from.id.step);
        timeline.inherited = from.trained;
        timeline.saved = from.trained;
    });
}

/// Records a committed checkpoint and returns the training time up to `written`.
pub(super) fn on_committed(
    draft: &mut Draft<'_>,
    job: JobId,
    step: TrainingStep,
    written: Timestamp,
) -> Millis {
    let trained = draft.timeline(job).map(|timeline| timeline.trained(written)).unwrap_or_default();
    change(draft, job, |_, timeline, span| {
        span.saved = Some(step);
        span.commits = Some(span.commits.unwrap_or(0).saturating_add(1));
        span.fault.take_if(|first| first.fault.step < Some(step));
        timeline.saved = trained;
    });
    trained
}

/// Ends the current span, once every rank has stopped.
pub(crate) fn end_span(draft: &mut Draft<'_>, job: JobId) {
    change(draft, job, |draft, _, span| {
        let failure = draft.expect_gang(job).failure.as_ref();
        let reason = match failure {
            _ if draft.expect_status(job).phase == JobPhase::Succeeded => Ending::Succeeded,
            Some(failure) => Ending::Failed(messages::describe_failure(draft, job, failure)),
            None => Ending::Stopped,
        };
        // After an infrastructure failure, the error only shows that a rank noticed the loss of
        // another.
        span.fault
            .take_if(|_| failure.is_none_or(|failure| failure.status.cause() != Cause::Program));
        span.end = Some(End { at: draft.now, reason });
    });
}

pub(super) fn spans<'d>(draft: &'d Draft<'_>, job: JobId) -> &'d [Span] {
    draft.timeline(job).map_or(&[], |timeline| &timeline.spans)
}

/// Whether the job has succeeded in this generation.
pub(super) fn has_succeeded(draft: &Draft<'_>, job: JobId, generation: Generation) -> bool {
    let span = spans(draft, job).iter().find(|span| span.fence.generation == generation);
    span.and_then(|span| span.end.as_ref()).is_some_and(|end| end.reason == Ending::Succeeded)
}

/// The first error of the current generation.
pub(crate) fn first_fault<'d>(draft: &'d Draft<'_>, job: JobId) -> Option<&'d FirstFault> {
    spans(draft, job).last()?.fault.as_ref()
}

/// Whether the generation has committed a later step than it resumed from.
pub(crate) fn has_advanced(draft: &Draft<'_>, job: JobId) -> bool {
    spans(draft, job).last().is_some_and(|span| span.saved > span.resumed)
}

/// Whether the generation has reported a later step than the recorded ones before it.
pub(crate) fn has_passed_earlier_steps(draft: &Draft<'_>, job: JobId) -> bool {
    let Some((last, earlier)) = spans(draft, job).split_last() else { return false };
    last.step > earlier.iter().filter_map(|span| span.step).max()
}

/// Whether the last two generations had the same error after the same step.
pub(crate) fn repeats_fault(draft: &Draft<'_>, job: JobId) -> bool {
    match spans(draft, job) {
        [.., Span { fault: Some(before), .. }, Span { fault: Some(last), .. }] => {
            last.fault.step.is_some() && before.fault == last.fault
        }
        _ => false,
    }
}
