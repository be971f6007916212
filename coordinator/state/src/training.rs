//! Jobs whose programs report their steps: checkpoint barriers, checkpoint requests, hang detection
//! and goodput.
//!
//! A job gets these records with the first training report of one of its replicas. This file is the
//! interface to the rest of the state machine. Each function loads the record, changes it, stores
//! it and updates its timer.

mod barrier;
mod copies;
mod hang;
mod holders;
mod interval;
mod joining;
mod pins;
mod ranks;
mod record;
mod request;
mod restore;
mod search;
mod sequence;
mod slow_save;
mod timeline;

use muster_model::copies::Durability;
use muster_model::{
    Ack, AfterStop, CheckpointId, Finiteness, GangPhase, JobId, JobPhase, Rank, Reason, ReplicaId,
    TrainingReport, TrainingSettings, TrainingStep,
};

pub(crate) use hang::{HANG_STOP_GRACE, restart_hung};
pub(crate) use holders::{LocalCheckpoints, record_failed_hand_over};
pub use record::{SaveOutcome, Training};
pub(crate) use search::on_coordinator_restored;
pub use sequence::OtherTraining;
pub use timeline::{End, Ending, FirstFault, Goodput, Span, Timeline};
pub(crate) use timeline::{
    end_span, first_fault, has_advanced, has_passed_earlier_steps, repeats_fault,
};

use crate::command::PinCheckpoint;
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::TimerKind;

/// A job's training record while it is being changed.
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

/// Applies the report of a live replica of the current generation.
pub(crate) fn on_reported(draft: &mut Draft<'_>, id: ReplicaId, report: &TrainingReport) {
    // A survivor reports on its previous generation until it has adopted the current one.
    let is_current =
        draft.replica(id).is_some_and(|replica| replica.adopted_fence == report.adopted);
    if !draft.base.has_barriers(id.job) || !is_current {
        return;
    }

    let settings = &report.settings;
    if draft.training(id.job).is_none() {
        let settings = settings.clone();
        draft.set_training(id.job, Some(Training { settings, ..Training::default() }));
        edit(draft, id.job, |edit| edit.begin_search());
    }

    if report.claim.is_some() || report.next.is_some() {
        // The last checkpoint of a training is handled before the next training begins.
        if edit(draft, id.job, |edit| edit.on_claimed(id.rank, report)) == Some(true) {
            apply_progress(draft, id, report, settings);
        }
        if let Some(next) = &report.next {
            edit(draft, id.job, |edit| edit.on_next_claimed(id.rank, next));
        }
    } else {
        apply_progress(draft, id, report, settings);
    }
}

/// Applies a report on the job's current training.
fn apply_progress(
    draft: &mut Draft<'_>,
    id: ReplicaId,
    report: &TrainingReport,
    settings: &TrainingSettings,
) {
    timeline::on_reported(draft, id, report);
    edit(draft, id.job, |edit| {
        if id.rank == Rank(0) {
            edit.training.configure(settings);
            edit.on_searched(report);
        }

        edit.on_joined(id.rank);
        if let Some(ack) = &report.verified {
            edit.on_verified(id.rank, ack);
        }

        edit.on_deferred(report.deferred);
        edit.on_continued(report.continued_after);
        edit.on_pins_requested(&report.pins);

        if let Some(ack) = &report.saved {
            edit.on_saved(id.rank, ack, report.saved_weights);
            if let Some(time) = report.save_time
                && ack.shards.is_ok()
            {
                slow_save::warn_unless_it_fits(edit.draft, id.job, time);
            }
        }
        if let Some(offer) = report.offer {
            edit.on_offered(id.rank, offer);
        }

        if let Some(checkpoint) = report.missed {
            let reason = "it went on without saving; the program has to save when \
                muster.should_save() says so";
            let ack = Ack { checkpoint, shards: Err(reason.into()) };
            edit.on_saved(id.rank, &ack, Finiteness::Unknown);
        }

        if report.step.is_some() && edit.training.scheduled.is_none() {
            edit.schedule();
        }
        edit.apply_copies_report(id.rank, &report.copies);
        edit.record_holders();
        edit.collect_stacks(id.rank, &report.stacks);
    });

    search::skip_used_generations(draft, id.job);
    hang::restart_if_hung(draft, id.job);
    lifecycle::apply_survival_report(draft, id, report.survival);
}

/// Called when a generation starts preparing.
pub(crate) fn on_generation_preparing(draft: &mut Draft<'_>, job: JobId) {
    timeline::begin(draft, job);
    let spec = &draft.expect_job(job).gang;
    if spec.step() <= spec.main_step() {
        edit(draft, job, |edit| edit.begin_restore());
    }
    edit(draft, job, |edit| edit.training.refusal = None);
}

/// Called when a generation's processes start.
pub(crate) fn on_generation_opened(draft: &mut Draft<'_>, job: JobId) {
    edit(draft, job, |edit| match edit.draft.expect_status(job).phase {
        JobPhase::Restarting => edit.await_replicas(),
        // The program may have been replaced while the job was suspended.
        _ => edit.training.settings.hang_after = None,
    });
}

/// Records that the gang's desired size has changed.
pub(crate) fn on_scaled(draft: &mut Draft<'_>, job: JobId) {
    edit(draft, job, |edit| edit.training.scaled = Some(edit.draft.now));
}

/// Whether the gang can give up nodes. If its checkpoints are on local disks, a checkpoint from
/// after the scaling request must be uploaded first.
fn may_shrink(draft: &Draft<'_>, job: JobId) -> bool {
    draft.training(job).is_none_or(|training| {
        training.settings.upload.is_none()
            || has_checkpoint_since_scaling(training, Durability::Uploaded)
    })
}

/// How many replicas the gang can give up in one restart without losing a shard.
pub(crate) fn max_shrinkage(draft: &Draft<'_>, job: JobId) -> u32 {
    if !may_shrink(draft, job) {
        0
    } else if draft.training(job).is_some_and(|training| training.settings.replicate) {
        // Only the next node has a copy of a shard.
        1
    } else {
        u32::MAX
    }
}

/// Requests the checkpoint that [`max_shrinkage`] waits for.
pub(crate) fn request_checkpoint_to_shrink(draft: &mut Draft<'_>, job: JobId) {
    edit(draft, job, |edit| {
        if !has_checkpoint_since_scaling(&edit.training, Durability::Written) {
            // A refused request is retried at the next resize attempt.
            let _ = edit.request();
        }
    });
}

fn has_checkpoint_since_scaling(training: &Training, minimum: Durability) -> bool {
    training.kept.iter().any(|checkpoint| {
        Some(checkpoint.committed) >= training.scaled && checkpoint.durability >= minimum
    })
}

/// Called before the gang is ordered to stop. A gang that is suspended, evicted, resized or out of
/// time saves a checkpoint first.
pub(crate) fn on_stopping(draft: &mut Draft<'_>, job: JobId, next: AfterStop) {
    edit(draft, job, |edit| {
        let status = edit.draft.expect_status(job);
        let will_resume = matches!(next, AfterStop::Requeue | AfterStop::Resize)
            || status.phase == JobPhase::Suspended
            || status.conditions.iter().any(|condition| condition.overdue);
        let has_work_left = !lifecycle::is_step_done(edit.draft, job);
        if will_resume && has_work_left && edit.draft.expect_job(job).deleting.is_none() {
            edit.drop_deferred_request();
            // The gang stops even if it cannot save.
            let _ = edit.request();
        } else {
            edit.complete_request(Err("the gang stops".into()));
        }
        edit.training.scheduled = None;
        edit.training.hang = None;
        edit.training.joining = None;
    });
}

/// Aborts everything that waits for a replica that has exited or paused.
pub(crate) fn replica_exited(draft: &mut Draft<'_>, id: ReplicaId) {
    edit(draft, id.job, |edit| {
        edit.training.scheduled = None;
        edit.abandon_transfers(id.rank);
        edit.training.joining = None;
        edit.training.hang.take_if(|_| edit.draft.expect_gang(id.job).all_exited());
        if !edit.training.barrier.as_ref().is_some_and(|open| open.arrived.contains(id.rank)) {
            let reason = edit.describe_exit(id.rank);
            edit.abort(&reason);
            edit.complete_request(Err(reason));
        }
    });
}

/// Handles the job's training timer.
pub(crate) fn timer_fired(draft: &mut Draft<'_>, job: JobId) {
    edit(draft, job, |edit| {
        edit.expire_barrier();
        edit.expire_request();
    });
    hang::restart_if_hung(draft, job);
}

/// Requests an immediate checkpoint.
pub(crate) fn request_checkpoint(draft: &mut Draft<'_>, job: JobId) -> Result<(), Reason> {
    let refusal = Reason::CannotCheckpoint { reason: muster_model::NoCheckpoint::NoSteps };
    edit(draft, job, |edit| edit.request()).unwrap_or(Err(refusal))
}

/// Moves or removes a pin.
pub(crate) fn pin_checkpoint(draft: &mut Draft<'_>, pin: &PinCheckpoint) -> Result<(), Reason> {
    edit(draft, pin.job, |edit| edit.training.move_pin(&pin.name, pin.checkpoint))
        .unwrap_or(Ok(()))
        .map_err(|reason| Reason::CannotPin { reason })
}

/// Pins the newest checkpoint whose weights are known to be finite, and returns its step.
pub(crate) fn pin_last_finite(draft: &mut Draft<'_>, job: JobId) -> Option<TrainingStep> {
    edit(draft, job, |edit| edit.pin_last_finite()).flatten()
}

/// Removes checkpoints from the record. Unknown ids are ignored.
pub(crate) fn remove_checkpoints(
    draft: &mut Draft<'_>,
    job: JobId,
    ids: &[CheckpointId],
) -> Result<(), Reason> {
    let removed = edit(draft, job, |edit| {
        let phase = edit.draft.expect_gang(job).phase;
        let is_idle =
            matches!(phase, GangPhase::Waiting | GangPhase::Backoff { .. } | GangPhase::Released);
        // Otherwise some ranks could resume from this checkpoint and others from the previous one.
        if let Some(latest) =
            edit.training.latest().filter(|checkpoint| !is_idle && ids.contains(&checkpoint.id))
        {
            return Err(Reason::CheckpointInUse { checkpoint: latest.id });
        }
        edit.training.kept.retain(|checkpoint| !ids.contains(&checkpoint.id));
        edit.replan_after_removal(ids);
        // The job is to start from the beginning, so a search must not bring them back.
        if is_idle && !ids.is_empty() && edit.training.kept.is_empty() {
            edit.end_search();
        }
        Ok(())
    });
    removed.unwrap_or(Ok(()))
}
