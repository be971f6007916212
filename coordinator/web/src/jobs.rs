//! Job lists for the cluster page, the queue and the search.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_apiserver::queues::Overview;
use muster_apiserver::{Reader, job_summary, objects_of, wait_text};
use muster_kinds::queues::QueueRow;
use muster_model::{GangPhase, GangSpec, JobId, JobKey, JobPhase, Namespace, Timestamp, Uid};
use muster_state::{TimerKey, TimerKind};
use serde::Serialize;
use serde_json::{Value, json};

use super::subject::{Subject, is_allowed, resource};
use super::view::{View, milli_gpus, truncate_text};
use super::{nodes, usage};

/// A row of a job table, with the same information as `muster get`.
#[derive(Serialize)]
pub(super) struct JobRow<'s> {
    #[serde(flatten)]
    key: &'s JobKey,
    uid: &'s Uid,
    phase: String,
    detail: String,
    gpus: f64,
    ranks: u32,
    restarts: u32,
    since: Timestamp,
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
    let (job, status, gang) = (state.job(id)?, state.status(id)?, state.gang(id)?);
    let summary = job_summary(state, leader, id)?;
    let pending = leader.waits.get(id).filter(|_| gang.phase == GangPhase::Waiting);
    let (pending, reader) = (pending.as_ref(), Reader::Caller(caller));
    let cause = pending.map(|pending| wait_text(state, &pending.cause, reader));
    let ahead = pending.iter().flat_map(|pending| &pending.ahead).filter_map(|id| state.job(*id));
    let JobKey { kind, namespace, name } = &job.key;
    let deadline = state.tables().timers.get(&TimerKey { job: id, kind: TimerKind::Deadline });
    Some(JobRow {
        key: &job.key,
        uid: &job.uid,
        phase: if summary.deleting { "Deleting".into() } else { summary.phase },
        detail: truncate_text(&cause.unwrap_or(summary.detail)),
        gpus: gpus_at_once(&job.gang),
        ranks: job.gang.size(),
        restarts: summary.restarts,
        since: status.completed.unwrap_or(gang.since),
        deadline: deadline.map(|timer| timer.at),
        user: summary.user,
        queue: summary.queue,
        priority: summary.priority,
        position: summary.position,
        ahead: ahead.map(|job| reader.may_list(job).then_some(&job.key)).collect(),
        start: summary.estimated_start_ms,
        verbs: Subject::new(&kind.0, namespace.as_str(), name.as_str()).ok()?.verbs(caller),
    })
}

/// Returns the most GPUs that a job uses at once. A `Job` may run only some of its replicas at
/// a time.
fn gpus_at_once(gang: &GangSpec) -> f64 {
    let per_role = gang
        .roles
        .iter()
        .map(|role| milli_gpus(role) * f64::from(role.replicas.min(gang.places(0))));
    per_role.sum::<f64>() / 1000.0
}

/// Collects job ids only. Rows are built later for the few jobs that are sent.
fn lists(view: View<'_>) -> JobLists {
    let (tables, matches) = (view.state.tables(), view.filter());
    let sees_all = view.caller.require(muster_model::AccessRole::Viewer, None, "list").is_ok();
    let shows_all = sees_all && view.text("filter").is_empty();
    let mut may_list = BTreeMap::new();
    let mut is_shown = |id, phase: JobPhase| {
        shows_all
            || view.state.job(id).is_some_and(|job| {
                let JobKey { kind, namespace, name } = &job.key;
                *may_list
                    .entry((namespace, kind))
                    .or_insert_with(|| is_allowed(view.caller, "list", &kind.0, Some(namespace)))
                    && matches(&[name.as_str(), namespace.as_str(), &kind.0, phase.as_str()])
            })
    };
    let mut lists = JobLists::default();
    for (&id, status) in tables.statuses.iter().rev() {
        match (status.phase, is_shown(id, status.phase)) {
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
    json!({
        "totals": nodes::totals(view.state),
        "bars": nodes::bars(view),
        "allWaiting": lists.all_waiting,
        "waiting": view.rows(&lists.waiting, |id| row(view, *id)),
        "running": view.rows(&lists.running, |id| row(view, *id)),
        "suspended": view.rows(&lists.suspended, |id| row(view, *id)),
        "ended": view.rows(&lists.ended, |(_, id)| row(view, *id)),
    })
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

pub(super) fn all(view: View<'_>) -> Value {
    let JobLists { waiting, running, suspended, ended, .. } = lists(view);
    let ended = ended.into_iter().map(|(_, id)| id);
    let ids: Vec<JobId> = match view.text("only") {
        "running" => running,
        "suspended" => suspended,
        "ended" => ended.collect(),
        _ => running.into_iter().chain(waiting).chain(suspended).chain(ended).collect(),
    };
    json!({"jobs": view.rows(&ids, |id| row(view, *id))})
}

/// Returns the ClusterQueues, or else the parts of them that belong to the LocalQueues that the user may list.
fn queues(view: View<'_>) -> Vec<QueueRow> {
    let View { state, caller, .. } = view;
    if is_allowed(caller, "list", "ClusterQueue", None) {
        let mut rows = Overview::of(state).rows(state);
        rows.iter_mut().for_each(|row| row.namespaces.retain(|name| caller.views(name)));
        return rows;
    }
    let local_queues =
        resource("LocalQueue").into_iter().flat_map(|kind| objects_of(state, "", kind, None));
    let rows = local_queues.filter_map(|queue| {
        let namespace = Namespace::new(queue["metadata"]["namespace"].as_str()?).ok()?;
        let namespaces = vec![namespace.to_string()];
        is_allowed(caller, "list", "LocalQueue", Some(&namespace))
            .then(|| QueueRow { namespaces, ..QueueRow::of(&queue) })
    });
    rows.collect()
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
