//! Applies an agent's reports about its replicas. A report is dropped if it is about another node's
//! replica or carries an old fence. Such a report follows an outdated order, and the agent's next
//! orders correct it.

use muster_model::{
    Exit, ExitStatus, JobId, Progress, ReplicaId, ReplicaPhase, Severity, StartFailure,
};

use crate::command::{Accepted, ReplicaReport, ReportReplicas, Reported};
use crate::cuda;
use crate::curves;
use crate::downloads;
use crate::draft::Draft;
use crate::lifecycle;
use crate::metrics;
use crate::model_pins;
use crate::package_pins;
use crate::record::{JobStatus, Replica, Survivor};
use crate::registry_logins;
use crate::restore;
use crate::training;

/// The reason of events that replicas cause.
const EVENT_REASON: &str = "Replica";

pub(super) fn decide(draft: &mut Draft<'_>, reports: &ReportReplicas) -> Accepted {
    for report in &reports.reports {
        let known = draft.replica(report.id);
        let current = known.is_some_and(|replica| {
            replica.node == reports.node
                && (replica.fence == report.fence || muster_model::seeded_bug("take_stale_reports"))
                && !replica.phase.is_exited()
        });
        if current {
            apply_report(draft, report);
        }
    }
    Accepted::Done
}

fn apply_report(draft: &mut Draft<'_>, report: &ReplicaReport) {
    let id = report.id;
    let is_paused = draft.replica(id).is_some_and(|replica| replica.survivor == Survivor::Paused);
    let phase = match &report.change {
        // The agent is repeating reports from before the replica paused.
        Reported::Ready { .. } | Reported::ReadyWithDownloads { .. } | Reported::Running
            if is_paused =>
        {
            return;
        }
        Reported::ReadyWithDownloads { store_port, free_port, pins } => {
            let ready = ReplicaPhase::Ready { store_port: *store_port, free_port: *free_port };
            downloads::pin(draft, id, pins).unwrap_or(ready)
        }
        Reported::Ready { store_port, free_port } => {
            ReplicaPhase::Ready { store_port: *store_port, free_port: *free_port }
        }
        Reported::Running => ReplicaPhase::Running { since: draft.now },
        Reported::Exited(exit) => exited(draft, id, exit.clone(), None),
        Reported::ExitedWithFault { exit, fault } => exited(draft, id, exit.clone(), Some(fault)),
        Reported::Drain(fault) => return lifecycle::faults::vacate(draft, id, fault),
        Reported::Serving(serving) => return set_serving(draft, id, *serving),
        Reported::ServingModels(loaded) => {
            if model_pins::admit(draft, id, loaded) {
                set_serving(draft, id, true);
            }
            return;
        }
        Reported::Progress(progress) => return set_progress(draft, id.job, progress),
        Reported::Metrics(reported) => return metrics::on_reported(draft, id.job, reported),
        Reported::Curves(report) => return curves::on_reported(draft, id, report),
        Reported::Packages(found) => return package_pins::on_reported(draft, id, found),
        Reported::Software(software) => return draft.record_software(id, software),
        Reported::Run(run) => return draft.record_observation(id, run),
        Reported::Outputs(outputs) => return draft.set_outputs(id.job, Some(outputs.clone())),
        Reported::Training(report) => return training::on_reported(draft, id, report),
        Reported::Notice(text) => return record_notice(draft, id, text),
    };

    let phase = restore::evict_if_outdated(draft, id, phase);
    lifecycle::set_replica_phase(draft, id, phase);
}

fn exited(
    draft: &mut Draft<'_>,
    id: ReplicaId,
    mut exit: Exit,
    gpu_fault: Option<&str>,
) -> ReplicaPhase {
    if let ExitStatus::StartFailed { cause: Some(StartFailure::NeedsDownload), .. } = exit.status {
        downloads::release(draft, id.job);
        exit = Exit { status: ExitStatus::NeverStarted, after_stop: true, message: None };
    }
    if let ExitStatus::StartFailed { cause, reason, .. } = &mut exit.status {
        // The job is not at fault, so it is queued again instead of failing.
        if cause.take_if(|cause| *cause == StartFailure::CheckpointsNotHandedOver).is_some()
            && training::record_failed_hand_over(draft, id.job)
        {
            lifecycle::evict(draft, id.job, reason.clone(), None);
            exit.after_stop = true;
        }
        if cause.take_if(|cause| *cause == StartFailure::LoginRefused).is_some()
            && registry_logins::try_again(draft, id, reason)
        {
            exit.after_stop = true;
        }
        if let Some(StartFailure::NeedsCuda(major)) = *cause {
            *cause = None;
            exit.after_stop |= cuda::try_newer_driver(draft, id, major);
        }
    }
    lifecycle::faults::match_exit(draft, id, &mut exit, gpu_fault);
    ReplicaPhase::Exited { exit, at: draft.now }
}

/// Records a notice. Identical notices from several ranks or generations are merged into one
/// event, which names the first rank.
fn record_notice(draft: &mut Draft<'_>, id: ReplicaId, text: &str) {
    let gang = &draft.expect_job(id.job).gang;
    let message_from = |rank| format!("{}: {text}", gang.rank_name(rank));
    let message = message_from(id.rank);
    let mut notices =
        draft.newest_events(id.job).into_iter().filter(|event| event.reason.0 == EVENT_REASON);
    match notices
        .find(|event| event.message == message_from(event.rank.unwrap_or(id.rank)))
        .cloned()
    {
        Some(earlier) => draft.repeat_event(earlier),
        None => {
            let rank = Some(id.rank);
            draft.rank_event(id.job, rank, Severity::Warning, EVENT_REASON.into(), message);
        }
    }
}

fn set_serving(draft: &mut Draft<'_>, id: ReplicaId, serving: bool) {
    let Some(old) = draft.replica(id).filter(|old| old.serving != serving).cloned() else { return };
    if matches!(old.phase, ReplicaPhase::Running { .. }) {
        draft.set_replica(id, Some(Replica { serving, ..old }));
        let status = draft.expect_status(id.job);
        if serving && status.program_streak > 0 && draft.expect_job(id.job).gang.is_service() {
            let status = JobStatus { program_streak: 0, ..status.clone() };
            draft.set_status(id.job, Some(status));
        }
    }
}

/// Keeps the newest progress report. Any rank may send one, and agents repeat them.
fn set_progress(draft: &mut Draft<'_>, job: JobId, progress: &Progress) {
    let status = draft.expect_status(job);
    if status.progress.as_ref().is_none_or(|known| known.at < progress.at) {
        let progress = Some(progress.clone());
        let status = JobStatus { progress, ..status.clone() };
        draft.set_status(job, Some(status));
    }
}
