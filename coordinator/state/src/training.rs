//! Jobs whose programs report their steps: checkpoint barriers, requests for checkpoints, hangs and goodput.
//!
//! A job has these records from the first report of one of its replicas on. This file is what the rest of the state
//! machine calls; every call loads the record, changes it, and stores it with the timer that follows from it.

mod barrier;
mod copies;
mod hang;
mod joining;
mod ranks;
mod record;
mod request;
mod restore;
mod timeline;

use muster_model::copies::Durability;
use muster_model::{
    Ack, AfterStop, CheckpointId, GangPhase, JobId, JobPhase, Rank, Reason, ReplicaId,
    TrainingReport,
};

pub use record::{Answered, Training};
pub use timeline::{End, Ending, FirstFault, Goodput, Span, Timeline};
pub(crate) use timeline::{ended, first_fault, has_advanced, repeats_fault};

use crate::draft::Draft;
use crate::level::Feature;
use crate::lifecycle;
use crate::record::TimerKind;

/// The record of a job while it is changed.
struct Edit<'d, 'a> {
    draft: &'d mut Draft<'a>,
    job: JobId,
    training: Training,
}

/// Changes the record of a job, if it has one.
fn edit<T>(
    draft: &mut Draft<'_>,
    job: JobId,
    change: impl FnOnce(&mut Edit<'_, '_>) -> T,
) -> Option<T> {
    let training = draft.training(job)?.clone();
    let mut edit = Edit { draft, job, training };
    let outcome = change(&mut edit);
    let training = edit.training;
    match training.due() {
        Some(at) => draft.set_timer(job, TimerKind::Training, at),
        None => draft.cancel_timer(job, TimerKind::Training),
    }
    draft.set_training(job, Some(training));
    Some(outcome)
}

/// Takes the report of a live replica of the current generation.
pub(crate) fn reported(draft: &mut Draft<'_>, id: ReplicaId, report: &TrainingReport) {
    // A survivor speaks of the generation that it has left until it has adopted this one.
    let is_current = draft.replica(id).is_some_and(|one| one.kept_for == report.adopted);
    if !draft.base.has_barriers(id.job) || !is_current {
        return;
    }
    if draft.training(id.job).is_none() {
        let settings = report.settings.clone();
        draft.set_training(id.job, Some(Training { settings, ..Training::default() }));
    }
    timeline::reported(draft, id, report);
    edit(draft, id.job, |edit| {
        if id.rank == Rank(0) {
            edit.training.configure(&report.settings);
        }
        edit.joined(id.rank);
        if let Some(ack) = &report.verified {
            edit.verified(id.rank, ack);
        }
        if let Some(ack) = &report.saved {
            edit.saved(id.rank, ack);
        }
        if let Some(offer) = report.offer {
            edit.offered(id.rank, offer);
        }
        if let Some(checkpoint) = report.missed {
            let why = "it went on without saving; the program has to save when muster.should_save() says so";
            edit.saved(id.rank, &Ack { checkpoint, shards: Err(why.into()) });
        }
        if report.step.is_some() && edit.training.scheduled.is_none() {
            edit.schedule();
        }
        edit.take_copies(id.rank, &report.copies);
        edit.take_stacks(id.rank, &report.stacks);
    });
    hang::restart_when_known(draft, id.job);
    lifecycle::survival_reported(draft, id, report.survival);
}

/// A generation is being prepared.
pub(crate) fn generation_begins(draft: &mut Draft<'_>, job: JobId) {
    timeline::begin(draft, job);
    edit(draft, job, |edit| edit.begin_restore());
}

/// Its processes start.
pub(crate) fn generation_opens(draft: &mut Draft<'_>, job: JobId) {
    edit(draft, job, |edit| match edit.draft.the_status(job).phase {
        JobPhase::Restarting => edit.await_replicas(),
        // After a suspension it may be another program.
        _ => edit.training.settings.hang_after = None,
    });
}

/// The gang wants another size.
pub(crate) fn scaled(draft: &mut Draft<'_>, job: JobId) {
    edit(draft, job, |edit| edit.training.scaled = Some(edit.draft.now));
}

/// Whether the gang can do without some of its nodes. Where their disks hold its checkpoints, one from after it was scaled
/// has to be uploaded first.
pub(crate) fn may_shrink(draft: &Draft<'_>, job: JobId) -> bool {
    draft.training(job).is_none_or(|training| {
        training.settings.upload.is_none() || has_since_scaled(training, Durability::Uploaded)
    })
}

/// Asks for that checkpoint.
pub(crate) fn save_to_shrink(draft: &mut Draft<'_>, job: JobId) {
    edit(draft, job, |edit| {
        if !has_since_scaled(&edit.training, Durability::Written) {
            // What stands against it now may be gone the next time.
            let _ = edit.request();
        }
    });
}

fn has_since_scaled(training: &Training, least: Durability) -> bool {
    training
        .kept
        .iter()
        .any(|one| Some(one.committed) >= training.scaled && one.durability >= least)
}

/// The gang is about to be told to stop. One that is suspended, evicted or resized saves first.
pub(crate) fn stopping(draft: &mut Draft<'_>, job: JobId, next: AfterStop) {
    edit(draft, job, |edit| {
        let comes_back = matches!(next, AfterStop::Requeue | AfterStop::Resize)
            || edit.draft.the_status(job).phase == JobPhase::Suspended;
        if comes_back && edit.draft.the_job(job).deleting.is_none() {
            // One that cannot save stops all the same.
            let _ = edit.request();
        } else {
            edit.answer(Err("the gang stops".into()));
        }
        edit.training.scheduled = None;
        edit.training.hang = None;
        edit.training.joining = None;
    });
}

/// A replica has ended or paused: nothing that waits for it can be completed.
pub(crate) fn replica_exited(draft: &mut Draft<'_>, id: ReplicaId) {
    edit(draft, id.job, |edit| {
        edit.training.scheduled = None;
        edit.give_up_transfers(id.rank);
        edit.training.joining = None;
        edit.training.hang.take_if(|_| edit.draft.the_gang(id.job).all_exited());
        if !edit.training.barrier.as_ref().is_some_and(|open| open.arrived.contains(id.rank)) {
            let why = format!("{} has ended", edit.name(id.rank));
            edit.abort(&why);
            edit.answer(Err(why));
        }
    });
}

/// The job's timer is due.
pub(crate) fn timer_fired(draft: &mut Draft<'_>, job: JobId) {
    edit(draft, job, |edit| {
        edit.expire_barrier();
        edit.expire_request();
    });
    hang::restart_when_known(draft, job);
}

/// Somebody wants a checkpoint now.
pub(crate) fn request_checkpoint(draft: &mut Draft<'_>, job: JobId) -> Result<(), Reason> {
    draft.require(Feature::Checkpoints)?;
    let refusal = Reason::CannotCheckpoint { why: muster_model::NoCheckpoint::NoSteps };
    edit(draft, job, |edit| edit.request()).unwrap_or(Err(refusal))
}

/// Forgets checkpoints. Those that are forgotten already are no fault.
pub(crate) fn remove_checkpoints(
    draft: &mut Draft<'_>,
    job: JobId,
    gone: &[CheckpointId],
) -> Result<(), Reason> {
    let removed = edit(draft, job, |edit| {
        let phase = edit.draft.the_gang(job).phase;
        let is_idle =
            matches!(phase, GangPhase::Waiting | GangPhase::Backoff { .. } | GangPhase::Released);
        // Some ranks would resume from it and some from the one before.
        if let Some(latest) =
            edit.training.latest().filter(|one| !is_idle && gone.contains(&one.id))
        {
            return Err(Reason::CheckpointInUse { checkpoint: latest.id });
        }
        edit.training.kept.retain(|one| !gone.contains(&one.id));
        edit.forget_transfers(gone);
        Ok(())
    });
    removed.unwrap_or(Ok(()))
}
