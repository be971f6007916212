//! What the ranks of a job are doing, from their latest reports, and the job's findings.

use std::collections::BTreeMap;

use muster_diagnosis::reports::MAX_REPORT_AGE;
use muster_driver::Clock;
use muster_health::{Membership, ProcessHealth, ProcessState};
use muster_model::finding::FindingPhase;
use muster_model::{Millis, Rank, RankSet, ReplicaId};
use muster_state::Job;
use serde::Serialize;
use serde_json::{Value, json};

use super::view::{View, truncate_text};

const MAX_GROUPS: usize = 12;
const MAX_RANGES: usize = 6;
/// A rank that has been at one instruction for less time is only passing by.
const MIN_STILL_TIME: Millis = Millis(2000);

/// The state of a rank. The most unusual one comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
enum Activity {
    Stopped,
    Uninterruptible,
    Silent,
    Debugged,
    Loading,
    Waiting,
    Running,
    Ended,
}

/// What the ranks of one row have in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Position {
    activity: Activity,
    collective: Option<String>,
    line: Option<String>,
    call: Option<String>,
}

struct Member<'r> {
    number: u32,
    node: Option<&'r str>,
    steps: u64,
    since_step: Millis,
}

/// Returns the findings that apply, and those of the last generation that has failed.
pub(super) fn findings(view: View<'_>, job: &Job) -> Vec<Value> {
    let status = view.state.status(job.id);
    let failed = status.and_then(|status| status.failures.last()).map(|last| last.generation);
    let shown = view.state.findings(job.id).filter(|shown| match shown.phase {
        FindingPhase::Current => true,
        FindingPhase::Past => Some(shown.generation) == failed,
        FindingPhase::Resolved => false,
    });
    shown
        .map(|shown| json!({"title": shown.title(), "lines": shown.details(), "of": shown}))
        .collect()
}

/// Returns the ranks in groups of equal ones, the odd ones first.
pub(super) fn ranks(view: View<'_>, job: &Job) -> Value {
    let now = Clock.now();
    let is_independent = job.gang.has_independent_replicas();
    let indexes = job.gang.roles.first().and_then(|role| role.pod.options().array_indexes());
    let mut groups: BTreeMap<Position, Vec<Member<'_>>> = BTreeMap::new();
    for (rank, at, health) in view.health.lock().of_job(job.id) {
        let Some(replica) = view.state.replica(ReplicaId { job: job.id, rank }) else { continue };
        let index = indexes.as_ref().and_then(|indexes| indexes.get(rank.0)).unwrap_or(rank.0);
        let processes = health.processes.iter();
        for process in processes.filter(|it| it.signals.membership != Membership::Launcher) {
            let mut position = position(process);
            if replica.phase.is_exited() {
                position.activity = Activity::Ended;
            } else if now.since(at) > MAX_REPORT_AGE {
                position.activity = Activity::Silent;
            }
            groups.entry(position).or_default().push(Member {
                number: if is_independent { index } else { process.signals.rank.0 },
                node: view.state.node(replica.node).map(|node| node.name.as_str()),
                steps: process.signals.steps,
                since_step: process.signals.since_step,
            });
        }
    }

    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(position, members)| {
        let is_ordinary = position.activity > Activity::Debugged;
        (position.activity == Activity::Ended, is_ordinary, members.len())
    });
    let omitted: usize = groups.iter().skip(MAX_GROUPS).map(|(_, members)| members.len()).sum();
    let rows = groups.iter().take(MAX_GROUPS).map(|(position, members)| row(position, members));
    json!({"rows": rows.collect::<Vec<_>>(), "omitted": omitted, "areIndexes": is_independent})
}

fn position(process: &ProcessHealth) -> Position {
    let signals = &process.signals;
    let place = signals.awaited_place();
    let collective = signals.awaited_operation();
    let is_loading =
        place.is_some_and(|place| place.is_loading) && signals.still_for >= MIN_STILL_TIME;
    let activity = match process.state {
        ProcessState::Stopped(_) => Activity::Stopped,
        ProcessState::Uninterruptible(_) => Activity::Uninterruptible,
        ProcessState::Traced => Activity::Debugged,
        ProcessState::Ended => Activity::Ended,
        ProcessState::Running if is_loading => Activity::Loading,
        ProcessState::Running if collective.is_some() => Activity::Waiting,
        ProcessState::Running => Activity::Running,
    };
    Position {
        activity,
        collective: collective.map(|operation| truncate_text(&operation)),
        line: place.map(|place| truncate_text(&place.line)),
        call: place.and_then(|place| place.call.as_deref()).map(truncate_text),
    }
}

fn row(position: &Position, members: &[Member<'_>]) -> Value {
    let numbers: RankSet = members.iter().map(|member| Rank(member.number)).collect();
    let node = members.first().and_then(|member| member.node);
    let steps = || members.iter().map(|member| member.steps);
    json!({
        "ranks": numbers.describe(MAX_RANGES),
        "count": members.len(),
        "node": if members.iter().all(|member| member.node == node) { node } else { None },
        "steps": [steps().min(), steps().max()],
        "sinceStep": members.iter().map(|member| member.since_step).max(),
        "position": position,
    })
}
