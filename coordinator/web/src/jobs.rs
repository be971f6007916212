//! Lists of jobs: the cluster's page, the queue, and the search.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_apiserver::{Caller, job_summary};
use muster_model::{GangPhase, GangSpec, JobId, JobKey, JobPhase, Namespace, Timestamp, Uid, Wait};
use muster_state::{State, TimerKey, TimerKind};
use serde::Serialize;
use serde_json::{Value, json};

use super::nodes;
use super::subject::{Subject, may};
use super::view::{View, gpus, is_visible, shortened};

/// What `muster get` says of a job.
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
    /// Its place in the queue, from 1.
    position: Option<usize>,
    verbs: Vec<&'static str>,
}

/// The jobs that a user sees, each list in the order in which it is shown.
#[derive(Default)]
struct Lists {
    /// With their places among all that wait.
    waiting: Vec<(usize, JobId)>,
    /// Those of other teams, too.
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
    let anonymous = wait.and_then(|wait| anonymous_wait(state, caller, &wait));
    let JobKey { kind, namespace, name } = &job.key;
    let deadline = state.tables().timers.get(&TimerKey { job: id, kind: TimerKind::Deadline });
    Some(JobRow {
        key: &job.key,
        uid: &job.uid,
        phase: if summary.deleting { "Deleting".into() } else { summary.phase },
        detail: anonymous.unwrap_or_else(|| shortened(&summary.detail)),
        gpus: gpus_at_once(&job.gang),
        ranks: job.gang.size(),
        restarts: summary.restarts,
        since: status.completed.unwrap_or(gang.since),
        deadline: deadline.map(|timer| timer.at),
        position: None,
        verbs: Subject::new(&kind.0, namespace.as_str(), name.as_str()).ok()?.verbs(caller),
    })
}

/// A `Job` may run only some of its replicas at a time.
fn gpus_at_once(gang: &GangSpec) -> u64 {
    let of_roles = gang.roles.iter().map(|role| {
        gpus(&role.pod.request()).saturating_mul(role.replicas.min(gang.places(0)).into())
    });
    of_roles.fold(0, u64::saturating_add)
}

/// Why a job waits, if the usual sentence would name a job that the user may not see.
pub(super) fn anonymous_wait(state: &State, caller: &Caller, wait: &Wait) -> Option<String> {
    let Wait::BehindOlder { job, .. } = wait else { return None };
    let is_hidden = state.job(*job).is_none_or(|older| !is_visible(caller, older));
    is_hidden.then(|| {
        "waiting for an older job of another team, which may not be overtaken any more".into()
    })
}

/// Only ids are collected for all jobs; rows are made of the few that are sent.
fn lists(view: View<'_>) -> Lists {
    let (tables, matches) = (view.state.tables(), view.filter());
    let sees_all = view.caller.require(muster_model::AccessRole::Viewer, None, "list").is_ok();
    let takes_all = sees_all && view.text("filter").is_empty();
    let mut rights = BTreeMap::new();
    let mut is_shown = |id, phase: JobPhase| {
        takes_all
            || view.state.job(id).is_some_and(|job| {
                let JobKey { kind, namespace, name } = &job.key;
                *rights
                    .entry((namespace, kind))
                    .or_insert_with(|| may(view.caller, "list", &kind.0, Some(namespace)))
                    && matches(&[name.as_str(), namespace.as_str(), &kind.0, phase.as_str()])
            })
    };
    let (mut lists, mut queue) = (Lists::default(), Vec::new());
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
    // The scheduler's order.
    queue.sort_unstable();
    lists.all_waiting = queue.len();
    lists.waiting = (1..)
        .zip(queue)
        .filter_map(|(place, (_, id, shown))| shown.then_some((place, id)))
        .collect();
    lists.ended.sort_by_key(|(completed, _)| *completed);
    lists
}

fn waiting(view: View<'_>, lists: &Lists) -> Value {
    json!(view.rows(&lists.waiting, |(place, id)| Some(JobRow {
        position: Some(*place),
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

/// Where a job stands in the queue, and who runs meanwhile.
pub(super) fn ahead_of(view: View<'_>, id: JobId) -> Value {
    let lists = lists(view);
    json!({
        "totals": nodes::totals(view.state),
        "position": lists.waiting.iter().find(|(_, one)| *one == id).map(|(place, _)| place),
        "running": view.rows(&lists.running, |id| row(view, *id)),
    })
}

pub(super) fn all(view: View<'_>) -> Value {
    let Lists { waiting, running, suspended, ended, .. } = lists(view);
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
        let usage = Namespace::new(&*key.namespace).ok().and_then(|one| view.state.usage(&one));
        for (name, limit) in object.quota.iter().flat_map(|quota| &quota.requests) {
            let used = usage.map_or(0, |usage| usage.requests.get(name));
            rows.push(json!({"namespace": key.namespace, "resource": name, "used": name.show(used), "limit": name.show(*limit)}));
        }
    }
    rows
}
