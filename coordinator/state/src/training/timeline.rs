//! What each generation of a job has achieved, and the goodput that follows from it.

use std::collections::BTreeMap;

use muster_model::{
    Cause, Checkpoint, Fault, Fence, JobId, JobPhase, Millis, Rank, ReplicaId, Timestamp,
    TrainingReport, TrainingStep,
};
use serde::{Deserialize, Serialize};

use super::ranks::name;
use crate::draft::Draft;
use crate::lifecycle::supersedes;
use crate::narrate;

/// How many generations are kept. Older ones still count for the goodput.
const SPANS: usize = 32;

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Timeline {
    /// The last generations, the oldest first.
    pub spans: Vec<Span>,
    /// What rank 0 said with a recent step.
    pub values: BTreeMap<String, String>,
    /// How long the generations before them held nodes.
    earlier: Millis,
    /// The time of training in the checkpoint that the last generation resumed from.
    inherited: Millis,
    /// The same of the latest checkpoint.
    saved: Millis,
}

/// One generation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Span {
    /// Which.
    pub fence: Fence,
    /// Since when it holds nodes. The delay before a restart is part of it.
    pub began: Timestamp,
    /// When it reported its first step.
    pub first_step: Option<Timestamp>,
    /// The step that it resumed from.
    pub resumed: Option<TrainingStep>,
    /// The last step that is known.
    pub step: Option<TrainingStep>,
    /// The step of its last checkpoint.
    pub saved: Option<TrainingStep>,
    /// How long checkpoints and restarts by a launcher have kept it from training.
    pub paused: Millis,
    /// Its first error; one about a lost peer gives way to any other. Later ones mostly follow from it.
    pub fault: Option<FirstFault>,
    /// How it ended.
    pub end: Option<End>,
}

/// See [`Span::fault`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstFault {
    /// The replica.
    #[serde(default)]
    pub rank: Option<Rank>,
    /// The replica and its node.
    pub place: String,
    /// The error.
    pub fault: Fault,
}

/// The end of a generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// When its last rank had stopped.
    pub at: Timestamp,
    /// Why.
    pub how: Ending,
}

/// Why a generation ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// The job succeeded.
    Succeeded,
    /// It was suspended, evicted or deleted, or its time was up.
    Stopped,
    /// A rank failed like this.
    Failed(String),
}

/// How much of a job's time on nodes has become progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Goodput {
    /// The time of steps that need not be repeated.
    pub productive: Millis,
    /// The time for which it held nodes.
    pub held: Millis,
}

impl Span {
    /// When it ended, or else `now`.
    #[must_use]
    pub fn until(&self, now: Timestamp) -> Timestamp {
        self.end.as_ref().map_or(now, |end| end.at)
    }
}

impl Timeline {
    /// The goodput so far. Steps since the latest checkpoint count until they are lost.
    #[must_use]
    pub fn goodput(&self, now: Timestamp) -> Goodput {
        let held: u64 = self.spans.iter().map(|span| span.until(now).since(span.began).0).sum();
        let counts = |span: &Span| {
            span.first_step.is_some()
                && span.end.as_ref().is_none_or(|end| end.how == Ending::Succeeded)
        };
        let productive =
            if self.spans.last().is_some_and(counts) { self.trained(now) } else { self.saved };
        Goodput { productive, held: Millis(self.earlier.0 + held) }
    }

    /// The time of training that the last generation's processes have in memory.
    fn trained(&self, now: Timestamp) -> Millis {
        let own = |span: &Span| Some(span.until(now).since(span.first_step?.plus(span.paused)));
        Millis(self.inherited.0 + self.spans.last().and_then(own).unwrap_or_default().0)
    }
}

/// Changes a job's timeline and, apart from it, the generation that has not ended.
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
    let (fence, now) = (draft.the_gang(job).fence(), draft.now);
    let in_place = timeline.spans.last().filter(|last| last.fence.attempt == fence.attempt);
    let began = in_place.map_or(now, |last| last.until(now));
    if timeline.spans.len() == SPANS {
        let oldest = timeline.spans.remove(0);
        timeline.earlier.0 += oldest.until(now).since(oldest.began).0;
    }
    timeline.inherited = Millis(0);
    timeline.spans.push(Span { fence, began, ..Span::default() });
    draft.set_timeline(job, Some(timeline));
}

pub(super) fn reported(draft: &mut Draft<'_>, id: ReplicaId, report: &TrainingReport) {
    if draft.timeline(id.job).is_none() {
        let gang = draft.the_gang(id.job);
        let span = Span {
            fence: gang.fence(),
            began: gang.opened.unwrap_or(draft.now),
            ..Span::default()
        };
        draft.set_timeline(id.job, Some(Timeline { spans: vec![span], ..Timeline::default() }));
    }
    change(draft, id.job, |draft, timeline, span| {
        span.first_step = span.first_step.or(report.step.map(|_| draft.now));
        span.step = span.step.max(report.step);
        if id.rank == Rank(0) {
            span.paused = report.paused;
            timeline.values.clone_from(&report.values);
        }
        // The program has survived an error from before its latest checkpoint.
        let is_news = |fault: &&Fault| {
            span.fault.as_ref().is_none_or(|first| supersedes(&fault.what, &first.fault.what))
                && (fault.step.is_none() || fault.step >= span.saved)
        };
        if let Some(fault) = report.fault.as_ref().filter(is_news) {
            span.fault = Some(FirstFault {
                rank: Some(id.rank),
                place: name(draft, id),
                fault: fault.clone(),
            });
        }
    });
}

pub(super) fn resumed(draft: &mut Draft<'_>, job: JobId, from: &Checkpoint) {
    change(draft, job, |_, timeline, span| {
        span.resumed = Some(from.id.step);
        timeline.inherited = from.trained;
        timeline.saved = from.trained;
    });
}

/// Answers how much time of training the new checkpoint holds.
pub(super) fn committed(draft: &mut Draft<'_>, job: JobId, step: TrainingStep) -> Millis {
    let trained = draft.timeline(job).map(|all| all.trained(draft.now)).unwrap_or_default();
    change(draft, job, |_, timeline, span| {
        span.saved = Some(step);
        span.fault.take_if(|first| first.fault.step < Some(step));
        timeline.saved = trained;
    });
    trained
}

/// Every rank has stopped.
pub(crate) fn ended(draft: &mut Draft<'_>, job: JobId) {
    change(draft, job, |draft, _, span| {
        let failure = draft.the_gang(job).failure.as_ref();
        let how = match failure {
            _ if draft.the_status(job).phase == JobPhase::Succeeded => Ending::Succeeded,
            Some(failure) => Ending::Failed(narrate::blamed(draft, job, failure)),
            None => Ending::Stopped,
        };
        // Otherwise it only says that a rank has noticed the loss of another.
        span.fault.take_if(|_| failure.is_none_or(|one| one.status.cause() != Cause::Program));
        span.end = Some(End { at: draft.now, how });
    });
}

fn spans<'d>(draft: &'d Draft<'_>, job: JobId) -> &'d [Span] {
    draft.timeline(job).map_or(&[], |timeline| &timeline.spans)
}

/// The first error of the current generation.
pub(crate) fn first_fault<'d>(draft: &'d Draft<'_>, job: JobId) -> Option<&'d FirstFault> {
    spans(draft, job).last()?.fault.as_ref()
}

/// Whether the generation has committed a later step than it resumed from.
pub(crate) fn has_advanced(draft: &Draft<'_>, job: JobId) -> bool {
    spans(draft, job).last().is_some_and(|span| span.saved > span.resumed)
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
