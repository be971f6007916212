//! The page of a job: its ranks and what they use, its training, its events and the failure that
//! ended each generation.

use muster_driver::Clock;
use muster_model::annotations::EnvironmentChoice;
use muster_model::run_record::Code;
use muster_model::{GangPhase, Millis, ReplicaId, Severity, Timestamp};
use muster_state::{Job, Owned};
use serde::Serialize;
use serde_json::{Value, json};

use super::subject::{Result, Subject, internal, is_allowed};
use super::utilization::{MAX_CHARTED_RANKS, Meter};
use super::view::{PAGE_ROWS, View, truncate_text};
use super::{jobs, progress, tensorboards, training};

/// Ranks beyond this number are shown only if they have failed.
const MAX_SHOWN_RANKS: u32 = 4096;

#[derive(Serialize)]
struct RankRow<'s> {
    rank: u32,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<&'s str>,
    phase: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
}

/// A generation that ended with a failure.
#[derive(Serialize)]
struct FailureRow {
    generation: u32,
    /// The name of the rank that caused the failure.
    rank: String,
    cause: String,
    at: Timestamp,
    /// `None` if the generation never started.
    lasted: Option<Millis>,
}

pub(super) fn page(view: View<'_>, subject: &Subject) -> Result {
    let job = subject.job(view.state)?;
    let gang = view.state.gang(job.id).ok_or_else(|| subject.missing())?;
    let may_list = |kind| is_allowed(view.caller, "list", kind, Some(&subject.namespace));
    let events = may_list("Event").then(|| view.state.events_of(job.id));
    let event_rows = events.into_iter().flatten().map(|event| {
        json!({
            "at": event.last,
            "warns": event.severity == Severity::Warning,
            "message": truncate_text(&event.message),
            "count": event.count,
        })
    });

    let record = muster_run_records::describe(view.state, view.caller, job, view.folders)
        .map_err(internal)?;
    let progress = view.state.status(job.id).and_then(|status| status.progress.as_ref());
    let sees_logs = subject.require_logs(view.caller).is_ok();
    Ok(json!({
        "job": jobs::row(view, job.id),
        "generation": gang.generation,
        "ranks": if may_list("Pod") { ranks(view, job) } else { Vec::new() },
        "failures": failures(view, job),
        "events": event_rows.collect::<Vec<_>>(),
        "progress": progress.and_then(|progress| serde_json::from_str::<Value>(&progress.json).ok()),
        "ahead": (gang.phase == GangPhase::Waiting).then(|| jobs::meanwhile(view)),
        "owner": view.owner(Owned::Job(job.id)).map(|owner| owner.reference()),
        "programs": programs(job),
        "run": record.run.id(),
        "record": record.fields(),
        "isMarked": record.run.mark.is_marked,
        "hasCode": matches!(record.code, Code::Stored(_)),
        "tensorboard": tensorboards::of_job(view, subject),
        "training": training::summary(view.state, job),
        "curves": training::curves(view, job),
        "recordsCurves": records_curves(job),
        "comparable": training::comparable(view, job),
        "utilization": if may_list("Pod") { utilization(view, job) } else { None },
        "seesOutputs": super::outputs::may_exist(view.state, job)
            && muster_run_records::access::require_access(view.caller, job).is_ok(),
        "seesLogs": sees_logs,
        "findings": sees_logs.then(|| progress::findings(view, job)),
        "positions": sees_logs.then(|| progress::ranks(view, job)),
    }))
}

fn records_curves(job: &Job) -> bool {
    let mut pods = job.gang.roles.iter().map(|role| &role.pod);
    pods.any(|pod| !pod.is_service() && pod.options().records_curves())
}

fn ranks<'v>(view: View<'v>, job: &Job) -> Vec<RankRow<'v>> {
    let rows = job.gang.ranks().filter_map(|(rank, ..)| {
        let id = ReplicaId { job: job.id, rank };
        let replica = view.state.replica(id);
        let node = replica.and_then(|replica| view.state.node(replica.node));
        let exit = replica.and_then(|replica| replica.phase.exit());
        let phase = match (replica, exit) {
            (None, _) => "Unplaced",
            (_, Some(exit)) if exit.after_stop => "Stopped",
            (_, None) if node.is_some_and(|node| !node.phase.is_ready()) => "Unreachable",
            (Some(replica), _) => replica.phase.as_str(),
        };
        let has_failed = exit.is_some_and(|exit| !exit.after_stop && !exit.status.is_success());
        (rank.0 < MAX_SHOWN_RANKS || has_failed).then(|| RankRow {
            rank: rank.0,
            name: job.gang.rank_name(rank),
            node: node.map(|node| node.name.as_str()),
            phase,
            detail: exit
                .map(|exit| truncate_text(&exit.status.to_string()))
                .or_else(|| view.leader.details.get(id, replica?.fence)),
        })
    });
    rows.collect()
}

fn failures(view: View<'_>, job: &Job) -> Vec<FailureRow> {
    let recorded = view.state.status(job.id).into_iter().flat_map(|status| &status.failures);
    let rows = recorded.map(|failure| FailureRow {
        generation: failure.generation.0,
        rank: job.gang.rank_name(failure.rank),
        cause: truncate_text(&failure.cause),
        at: failure.at,
        lasted: failure.lasted,
    });
    let mut rows: Vec<FailureRow> = rows.collect();
    // While the other ranks are stopping, the failure is recorded only in the gang.
    if let Some(gang) = view.state.gang(job.id)
        && let Some(failure) = &gang.failure
        && rows.last().is_none_or(|last| last.generation != gang.generation.0)
    {
        let rank = job.gang.rank_name(failure.rank);
        rows.push(FailureRow {
            generation: gang.generation.0,
            cause: truncate_text(&format!("{rank}: {}", failure.status)),
            rank,
            at: gang.since,
            lasted: gang.opened.map(|opened| gang.since.since(opened)),
        });
    }
    rows
}

/// Returns the distinct images and commands of a job's roles.
fn programs(job: &Job) -> Vec<Value> {
    let programs = job.gang.roles.iter().map(|role| {
        let main = role.pod.main_container();
        let options = role.pod.options();
        let is_host = matches!(options.environment(), Some(EnvironmentChoice::Host));
        let environment = is_host.then(|| options.virtual_environment().unwrap_or("host"));
        let command = truncate_text(&jobs::command_line(main));
        json!({"image": main.image, "environment": environment, "command": command})
    });
    let mut programs: Vec<Value> = programs.collect();
    programs.dedup();
    programs
}

/// Returns the history of each rank, or of their mean and the chosen rank if there are many, and
/// the current readings of the ranks that do the least.
fn utilization(view: View<'_>, job: &Job) -> Option<Value> {
    let records = view.utilization.records();
    let now = Clock.now();
    let record = records.jobs.get(&job.id)?;
    let line =
        |name: &str, meter: &Meter| json!({"name": name, "history": meter.history(usize::MAX)});
    let shows_all = job.gang.size() as usize <= MAX_CHARTED_RANKS;
    let mut lines = Vec::new();
    if !shows_all {
        lines.push(line("mean of the ranks", &record.mean));
    }
    let ranks = record.ranks.iter().filter(|(rank, _)| rank.0 < job.gang.size());
    let mut ranks: Vec<_> = ranks.map(|(rank, meter)| (job.gang.rank_name(*rank), meter)).collect();
    let charted = ranks.iter().filter(|(name, _)| shows_all || name == view.text("rank"));
    lines.extend(charted.map(|(name, meter)| line(name, meter)));
    ranks.sort_by_key(|(_, meter)| meter.gpu_percent(now).unwrap_or(u32::MAX));
    let current = ranks
        .iter()
        .filter_map(|(name, meter)| Some(json!({"name": name, "now": meter.current(now)?})));
    Some(json!({"lines": lines, "ranks": current.take(PAGE_ROWS).collect::<Vec<_>>()}))
}
