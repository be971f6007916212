//! Job lists for the cluster page, the queue and the search.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_apiserver::{Caller, job_summary};
use muster_model::{GangPhase, GangSpec, JobId, JobKey, JobPhase, Namespace, Timestamp, Uid, Wait};
use muster_state::{State, TimerKey, TimerKind};
use serde::Serialize;
use serde_json::{Value, json};

use super::nodes;
use super::subject::{Subject, is_allowed};
use super::view::{View, gpus, is_visible, truncate_text};

/// A row of a job table, with the same information as `muster get`.
#[derive(Serialize)]
pub(super) struct JobRow<'s> {
    #[serde(flatten)]
    key: &'s JobKey,
    uid: &'s Uid,
    phase: String,
    detail: String,
    gpus: u64,
    ranks: u32,
    restarts: u32,
    since: Timestamp,
    deadline: Option<Timestamp>,
    /// The position in the queue, starting at 1.
    position: Option<usize>,
    verbs: Vec<&'static str>,
}

/// The jobs that a user may see, by phase and in display order.
#[derive(Default)]
struct JobLists {
    /// The queued jobs, each with its position in the whole queue.
    waiting: Vec<(usize, JobId)>,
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
    let wait = leader.waits.get(id).filter(|_| gang.phase == GangPhase::Waiting);
    let anonymous_reason = wait.and_then(|wait| anonymous_wait(state, caller, &wait));
    let JobKey { kind, namespace, name } = &job.key;
    let deadline = state.tables().timers.get(&TimerKey { job: id, kind: TimerKind::Deadline });
    Some(JobRow {
        key: &job.key,
        uid: &job.uid,
        phase: if summary.deleting { "Deleting".into() } else { summary.phase },
        detail: anonymous_reason.unwrap_or_else(|| truncate_text(&summary.detail)),
        gpus: gpus_at_once(&job.gang),
        ranks: job.gang.size(),
        restarts: summary.restarts,
        since: status.completed.unwrap_or(gang.since),
        deadline: deadline.map(|timer| timer.at),
        position: None,
        verbs: Subject::new(&kind.0, namespace.as_str(), name.as_str()).ok()?.verbs(caller),
    })
}

/// Returns the most GPUs that a job uses at once. A `Job` may run only some of its replicas at
/// a time.
fn gpus_at_once(gang: &GangSpec) -> u64 {
    let per_role = gang.roles.iter().map(|role| {
        gpus(&role.pod.request()).saturating_mul(role.replicas.min(gang.places(0)).into())
    });
    per_role.fold(0, u64::saturating_add)
}

/// Returns an anonymized reason for waiting, if the usual text would name a job that the user may
/// not see.
pub(super) fn anonymous_wait(state: &State, caller: &Caller, wait: &Wait) -> Option<String> {
    let Wait::BehindOlder { job, .. } = wait else { return None };
    let is_hidden = state.job(*job).is_none_or(|older| !is_visible(caller, older));
    is_hidden.then(|| {
        "waiting for an older job of another team, which may not be overtaken any more".into()
    })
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
    let (mut lists, mut queue) = (JobLists::default(), Vec::new());
    for (&id, status) in tables.statuses.iter().rev() {
        match (status.phase, is_shown(id, status.phase)) {
            (JobPhase::Queued, shown) => {
                queue.push((view.state.gang(id).map(|gang| gang.since), id, shown))
            }
            (_, false) => {}
            (JobPhase::Suspended, _) => lists.suspended.push(id),
            (phase, _) if phase.is_final() => lists.ended.push((Reverse(status.completed), id)),
            _ => lists.running.push(id),
        }
    }
    // Sort in the scheduler's order.
    queue.sort_unstable();
    lists.all_waiting = queue.len();
    lists.waiting = (1..)
        .zip(queue)
        .filter_map(|(position, (_, id, shown))| shown.then_some((position, id)))
        .collect();
    lists.ended.sort_by_key(|(completed, _)| *completed);
    lists
}

fn waiting(view: View<'_>, lists: &JobLists) -> Value {
    json!(view.rows(&lists.waiting, |(position, id)| Some(JobRow {
        position: Some(*position),
        ..row(view, *id)?
    })))
}

pub(super) fn cluster(view: View<'_>) -> Value {
    let lists = lists(view);
    json!({
        "totals": nodes::totals(view.state),
        "bars": nodes::bars(view),
        "allWaiting": lists.all_waiting,
        "waiting": waiting(view, &lists),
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
        "waiting": waiting(view, &lists),
        "quotas": quotas(view),
    })
}

/// Returns a job's position in the queue and the jobs that are running meanwhile.
pub(super) fn ahead_of(view: View<'_>, id: JobId) -> Value {
    let lists = lists(view);
    json!({
        "totals": nodes::totals(view.state),
        "position": lists.waiting.iter().find(|(_, queued)| *queued == id).map(|(position, _)| position),
        "running": view.rows(&lists.running, |id| row(view, *id)),
    })
}

pub(super) fn all(view: View<'_>) -> Value {
    let JobLists { waiting, running, suspended, ended, .. } = lists(view);
    let (waiting, ended) =
        (waiting.into_iter().map(|(_, id)| id), ended.into_iter().map(|(_, id)| id));
    let ids: Vec<JobId> = match view.text("only") {
        "running" => running,
        "suspended" => suspended,
        "ended" => ended.collect(),
        _ => running.into_iter().chain(waiting).chain(suspended).chain(ended).collect(),
    };
    json!({"jobs": view.rows(&ids, |id| row(view, *id))})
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
