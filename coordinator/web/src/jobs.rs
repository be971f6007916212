//! The row of a job, and the job lists of the cluster page and the queue.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_apiserver::queues::Overview;
use muster_apiserver::{Reader, job_summary, objects_of, wait_text};
use muster_driver::Clock;
use muster_kinds::queues::QueueRow;
use muster_model::finding::FindingPhase;
use muster_model::secrets::{asterisks, without_secrets};
use muster_model::{
    ContainerSpec, GangPhase, GangSpec, JobId, JobKey, JobPhase, Namespace, ObjectKey, ObjectMeta,
    Timestamp, Uid,
};
use muster_state::{Object, Owned, TimerKey, TimerKind};
use serde::Serialize;
use serde_json::{Value, json};

use super::subject::{Subject, is_allowed, resource};
use super::view::{PAGE_ROWS, View, milli_gpus, truncate_text};
use super::{experiment, nodes, notebook, run, service, tensorboards, usage};

/// The length to which lists shorten a command.
const MAX_COMMAND_CHARS: usize = 120;
/// How many jobs the cluster page examines to fill one list with jobs and their owners.
const MAX_FOLDED_JOBS: usize = 1000;

/// A row of a job table, with the same information as `muster get`.
#[derive(Serialize)]
pub(super) struct JobRow<'s> {
    #[serde(flatten)]
    key: &'s JobKey,
    uid: &'s Uid,
    phase: String,
    pub(super) detail: String,
    /// The closing message of a job that has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    remark: Option<String>,
    /// The headline of its latest current finding.
    #[serde(skip_serializing_if = "Option::is_none")]
    finding: Option<&'static str>,
    gpus: f64,
    /// The number of replicas.
    ranks: u32,
    /// The processes that Muster starts in them. A launcher such as torchrun may start more.
    processes: u64,
    restarts: u32,
    since: Timestamp,
    started: Option<Timestamp>,
    ended: Option<Timestamp>,
    /// Absent for a step of a pipeline, whose command is generated.
    command: Option<String>,
    /// How busy its GPUs are, in percent.
    busy: Option<u32>,
    deadline: Option<Timestamp>,
    user: String,
    queue: String,
    priority: Option<i32>,
    /// The position in line, starting at 1.
    position: Option<u32>,
    /// Some of the jobs that are ahead, with `None` for those that the user may not list.
    ahead: Vec<Option<&'s JobKey>>,
    /// The estimated start.
    start: Option<u64>,
    verbs: Vec<&'static str>,
}

/// The jobs that a user may see, by phase and in display order.
#[derive(Default)]
struct JobLists {
    waiting: Vec<JobId>,
    /// The length of the whole queue, including jobs that the user may not see.
    all_waiting: usize,
    running: Vec<JobId>,
    suspended: Vec<JobId>,
    ended: Vec<(Reverse<Option<Timestamp>>, JobId)>,
}

pub(super) fn row(view: View<'_>, id: JobId) -> Option<JobRow<'_>> {
    let View { state, caller, leader, .. } = view;
    let job = state.job(id)?;
    let status = state.status(id)?;
    let gang = state.gang(id)?;
    let summary = job_summary(state, leader, id)?;
    let pending = if gang.phase == GangPhase::Waiting { leader.waits.get(id) } else { None };
    let pending = pending.as_ref();
    let reader = Reader::Caller(caller);
    let cause = pending.map(|pending| wait_text(state, &pending.cause, reader));
    let ahead = pending.iter().flat_map(|pending| &pending.ahead).filter_map(|id| state.job(*id));

    let JobKey { kind, namespace, name } = &job.key;
    let deadline = state.tables().timers.get(&TimerKey { job: id, kind: TimerKind::Deadline });
    let busy =
        view.utilization.records().jobs.get(&id).and_then(|job| job.mean.gpu_percent(Clock.now()));
    let subject = Subject::new(&kind.0, namespace.as_str(), name.as_str()).ok()?;
    let finding = state.findings(id).filter(|shown| shown.phase == FindingPhase::Current).last();
    Some(JobRow {
        key: &job.key,
        uid: &job.uid,
        phase: if summary.deleting { "Deleting".into() } else { summary.phase },
        detail: truncate_text(&cause.unwrap_or(summary.detail)),
        remark: (status.phase == JobPhase::Succeeded && !summary.outlook.is_empty())
            .then(|| truncate_text(&summary.outlook)),
        finding: finding.and_then(|shown| {
            subject.require_logs(caller).is_ok().then(|| shown.finding.kind.headline())
        }),
        gpus: gpus_at_once(&job.gang),
        ranks: job.gang.size(),
        processes: job
            .gang
            .roles
            .iter()
            .map(|role| u64::from(role.replicas) * u64::from(role.processes))
            .sum(),
        restarts: summary.restarts,
        since: status.completed.unwrap_or(gang.since),
        started: if gang.opened.is_some() || status.completed.is_some() {
            status.started.map(|active| muster_run_records::start_time(job, gang, active))
        } else {
            None
        },
        ended: status.completed,
        command: match job.gang.roles.first() {
            Some(role) if !job.gang.has_outputs() => Some(
                command_line(role.pod.main_container()).chars().take(MAX_COMMAND_CHARS).collect(),
            ),
            _ => None,
        },
        busy,
        deadline: deadline.map(|timer| timer.at),
        user: summary.user,
        queue: summary.queue,
        priority: summary.priority,
        position: summary.position,
        ahead: ahead.map(|job| reader.may_list(job).then_some(&job.key)).collect(),
        start: summary.estimated_start_ms,
        verbs: subject.verbs(caller),
    })
}

/// Returns a container's command without its secrets, with the words quoted that a shell would
/// split or expand.
pub(super) fn command_line(container: &ContainerSpec) -> String {
    let is_plain =
        |character: char| character.is_alphanumeric() || "-_./=:,@%+".contains(character);
    let words = without_secrets(container.command.iter().chain(&container.args), asterisks);
    let words = words.into_iter().map(|word| {
        if !word.is_empty() && word.chars().all(is_plain) {
            word
        } else {
            format!("'{}'", word.replace('\'', r"'\''"))
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the most GPUs that a job uses at once. A `Job` may run only some of its replicas at
/// a time.
pub(super) fn gpus_at_once(gang: &GangSpec) -> f64 {
    let per_role = gang
        .roles
        .iter()
        .map(|role| milli_gpus(role) * f64::from(role.replicas.min(gang.places(0))));
    per_role.sum::<f64>() / 1000.0
}

/// Returns a predicate for the jobs that the user may list, or `None` if those are all jobs.
fn selection<'v>(view: View<'v>) -> Option<impl FnMut(&'v JobKey) -> bool> {
    if view.caller.require(muster_model::AccessRole::Viewer, None, "list").is_ok() {
        return None;
    }
    let mut may_list = BTreeMap::new();
    Some(move |JobKey { kind, namespace, .. }: &'v JobKey| {
        *may_list
            .entry((namespace, kind))
            .or_insert_with(|| is_allowed(view.caller, "list", &kind.0, Some(namespace)))
    })
}

/// Returns the selected jobs of the archive, the newest first. They have ended before all others.
fn archived(view: View<'_>) -> impl Iterator<Item = JobId> {
    let mut selection = selection(view);
    view.state.tables().archive.iter().rev().filter_map(move |(id, job)| {
        selection.as_mut().is_none_or(|selects| selects(&job.key)).then_some(*id)
    })
}

/// Collects the ids of the jobs outside the archive. Rows are built later for the few jobs that are
/// sent.
fn lists(view: View<'_>) -> JobLists {
    let tables = view.state.tables();
    let mut selection = selection(view);
    let mut is_shown = |id| {
        selection
            .as_mut()
            .is_none_or(|selects| view.state.job(id).is_some_and(|job| selects(&job.key)))
    };
    let mut lists = JobLists::default();
    for (&id, status) in tables.statuses.iter().rev() {
        match (status.phase, is_shown(id)) {
            (JobPhase::Queued, shown) => {
                lists.all_waiting += 1;
                lists.waiting.extend(shown.then_some(id));
            }
            (_, false) => {}
            (JobPhase::Suspended, _) => lists.suspended.push(id),
            (phase, _) if phase.is_final() => lists.ended.push((Reverse(status.completed), id)),
            _ => lists.running.push(id),
        }
    }
    // Jobs that wait for something other than resources have no position, and come last.
    view.leader.waits.read(|waits| {
        let position = |id: &JobId| waits.get(id).and_then(|pending| pending.position);
        lists.waiting.sort_by_cached_key(|id| (position(id).unwrap_or(u32::MAX), *id));
    });
    lists.ended.sort_by_key(|(completed, _)| *completed);
    lists
}

pub(super) fn cluster(view: View<'_>) -> Value {
    let lists = lists(view);
    let ended = lists.ended.iter().map(|(_, id)| *id);
    let mut ended = folded(view, ended, |owner| !owner["ended"].is_null());
    let archived = match selection(view) {
        Some(_) => archived(view).count(),
        None => view.state.tables().archive.len(),
    };
    ended["total"] = (lists.ended.len() + archived).into();
    json!({
        "totals": nodes::totals(view.state),
        "busy": nodes::gpu_percent(view),
        "bars": nodes::bars(view),
        "allWaiting": lists.all_waiting,
        "waiting": view.rows(&lists.waiting, |id| row(view, *id)),
        "running": folded(view, lists.running.iter().copied(), |_| true),
        "suspended": view.rows(&lists.suspended, |id| row(view, *id)),
        "ended": ended,
    })
}

/// Whether lists show the jobs of an owner under it.
pub(super) fn is_listed_owner(owner: &Subject) -> bool {
    matches!(
        owner.kind(),
        "Experiment" | "PipelineRun" | "InferenceService" | "Notebook" | "Tensorboard"
    )
}

pub(super) fn owner_row(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Value> {
    match Subject::of_object(key)?.kind() {
        "Experiment" => experiment::row(view, key, object),
        "PipelineRun" => run::row(view, key, object),
        "InferenceService" => service::row(view, key, object),
        "Notebook" => notebook::row(view, key, object),
        "Tensorboard" => tensorboards::row(view, key, object),
        _ => None,
    }
}

/// Lists jobs, with one row in place of all jobs of a run, experiment, service or notebook.
/// `is_listed` selects among the rows of such owners.
fn folded(
    view: View<'_>,
    jobs: impl ExactSizeIterator<Item = JobId>,
    is_listed: fn(&Value) -> bool,
) -> Value {
    let total = jobs.len();
    let mut rows: Vec<Value> = Vec::new();
    // The index of each owner's row, if it has one, by the owner's uid.
    let mut owners: BTreeMap<Uid, Option<usize>> = BTreeMap::new();
    for id in jobs.take(MAX_FOLDED_JOBS) {
        if rows.len() == PAGE_ROWS {
            break;
        }

        let owner = view.owner(Owned::Job(id)).filter(is_listed_owner);
        let object = owner.as_ref().and_then(|owner| owner.object(view.state).ok());
        let Some((owner, object)) = owner.zip(object) else {
            rows.extend(row(view, id).map(|row| json!(row)));
            continue;
        };

        let index = owners.entry(object.uid.clone()).or_insert_with(|| {
            rows.push(owner_row(view, &owner.key(), object).filter(is_listed)?);
            Some(rows.len() - 1)
        });
        if let (Some(index), Some(job)) = (*index, view.state.job(id)) {
            let row = &mut rows[index];
            row["jobs"] = (row["jobs"].as_u64().unwrap_or(0) + 1).into();
            row["gpus"] = (row["gpus"].as_f64().unwrap_or(0.0) + gpus_at_once(&job.gang)).into();
        }
    }

    json!({"total": total, "rows": rows})
}

pub(super) fn queue(view: View<'_>) -> Value {
    let lists = lists(view);
    json!({
        "totals": nodes::totals(view.state),
        "allWaiting": lists.all_waiting,
        "waiting": view.rows(&lists.waiting, |id| row(view, *id)),
        "quotas": quotas(view),
        "queues": queues(view),
        "shares": usage::shares(view),
    })
}

/// Returns the jobs that are running while a job waits.
pub(super) fn meanwhile(view: View<'_>) -> Value {
    let lists = lists(view);
    json!({
        "totals": nodes::totals(view.state),
        "running": view.rows(&lists.running, |id| row(view, *id)),
    })
}

/// Returns the ClusterQueues, or else the parts of them that belong to the LocalQueues that the
/// user may list.
fn queues(view: View<'_>) -> Vec<QueueRow> {
    let View { state, caller, .. } = view;
    if is_allowed(caller, "list", "ClusterQueue", None) {
        let mut rows = Overview::of(state).rows(state);
        for row in &mut rows {
            row.namespaces.retain(|name| caller.views(name));
        }
        return rows;
    }
    let local_queues =
        resource("LocalQueue").into_iter().flat_map(|kind| objects_of(state, "", kind, None));
    let rows = local_queues.filter_map(|queue| {
        let namespace = Namespace::new(queue.namespace()?).ok()?;
        let namespaces = vec![namespace.to_string()];
        is_allowed(caller, "list", "LocalQueue", Some(&namespace))
            .then(|| QueueRow { namespaces, ..QueueRow::of(&queue) })
    });

    let mut rows: Vec<QueueRow> = rows.collect();
    let queues = if rows.is_empty() { Vec::new() } else { Overview::of(state).rows(state) };
    for row in &mut rows {
        let Some(queue) = queues.iter().find(|queue| queue.name == row.name) else { continue };
        // A LocalQueue lists the flavors and resources of its ClusterQueue, in the same order.
        for (usage, whole) in row.resources.iter_mut().zip(&queue.resources) {
            usage.nominal = whole.nominal;
            usage.borrowed = whole.borrowed;
        }
    }
    rows
}

fn quotas(view: View<'_>) -> Vec<Value> {
    let mut rows = Vec::new();
    for (key, object) in view.objects("ResourceQuota") {
        let usage =
            Namespace::new(&*key.namespace).ok().and_then(|namespace| view.state.usage(&namespace));
        for (name, limit) in object.quota.iter().flat_map(|quota| &quota.requests) {
            let used = usage.map_or(0, |usage| usage.requests.get(name));
            rows.push(json!({"namespace": key.namespace, "resource": name, "used": name.show(used), "limit": name.show(*limit)}));
        }
    }
    rows
}
