//! The page of a job: its ranks, its events and the failure that ended each generation.

use muster_model::{Event, EventId, GangPhase, Millis, ReplicaId, Severity, Timestamp};
use muster_state::{Job, Owned};
use serde::Serialize;
use serde_json::{Value, json};

use super::jobs;
use super::subject::{Result, Subject, is_allowed};
use super::view::{View, truncate_text};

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
    let events =
        view.state.tables().events.range((job.id, EventId(0))..=(job.id, EventId(u64::MAX)));
    let events: Vec<&Event> =
        if may_list("Event") { events.map(|(_, event)| event).collect() } else { Vec::new() };
    let event_rows = events.iter().map(|event| {
        json!({
            "at": event.last,
            "warns": event.severity == Severity::Warning,
            "message": truncate_text(&event.message),
            "count": event.count,
        })
    });
    let progress = view.state.status(job.id).and_then(|status| status.progress.as_ref());
    Ok(json!({
        "job": jobs::row(view, job.id),
        "generation": gang.generation,
        "ranks": if may_list("Pod") { ranks(view, job) } else { Vec::new() },
        "failures": failures(view, job),
        "events": event_rows.collect::<Vec<_>>(),
        "progress": progress.and_then(|progress| serde_json::from_str::<Value>(&progress.json).ok()),
        "ahead": (gang.phase == GangPhase::Waiting).then(|| jobs::meanwhile(view)),
        "owner": owner(view, job),
        "seesLogs": subject.require_logs(view.caller).is_ok(),
    }))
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
        (rank.0 < MAX_SHOWN_RANKS || phase == "Failed").then(|| RankRow {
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

/// Returns the pipeline run or experiment that owns a job, if the user may see it.
fn owner(view: View<'_>, job: &Job) -> Option<Value> {
    let owner_of = |owned| view.state.object_by_uid(view.state.owners_of(&owned).first()?);
    let mut key = owner_of(Owned::Job(job.id))?;
    if key.resource == muster_kinds::experiment::TRIALS {
        key = owner_of(Owned::Object(key.clone()))?;
    }
    let kind = muster_kinds::Resource::stored_as(&key.resource)?.info().kind;
    let owner = Subject::new(kind, &key.namespace, &key.name).ok()?;
    owner.require(view.caller, "get").ok().map(|()| owner.reference())
}
