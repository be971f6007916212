//! The `GetStacks` call: collects the current stack traces of a job's training processes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_apiserver::Caller;
use muster_model::{AccessRole, JobId, NodeId, Rank, RankStacks, ReplicaId, StackOwner};
use muster_proto::v1 as wire;
use muster_proto::v1::{answer, question};
use muster_state::State;
use serde_json::{Value, json};
use tonic::Status;

use super::api::ApiContext;
use super::apply::namespace;

/// Timeout for the agents' responses. It is longer than an agent's own timeout for a shim.
const AGENT_TIMEOUT: Duration = Duration::from_secs(10);
/// More groups would neither fit in a message nor be useful.
const MAX_STACK_GROUPS: usize = 100;
/// Limit for the ranks that a group names, and for the stacks of its workers.
const MAX_LISTED: usize = 8;

/// What the ranks of a group have in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    is_stopped: bool,
    error: Option<String>,
    frames: Vec<String>,
}

#[derive(Debug, Default)]
struct Group {
    ranks: Vec<StackOwner>,
    /// For each stack of their workers, the number of those and their ranks.
    workers: BTreeMap<Vec<String>, (u32, BTreeSet<u32>)>,
}

impl Group {
    fn workers_json(&self) -> Value {
        let mut workers = Vec::from_iter(&self.workers);
        workers.sort_by_key(|(_, (count, _))| *count);
        let listed = workers.into_iter().take(MAX_LISTED).map(|(frames, (count, ranks))| {
            let ranks = Vec::from_iter(ranks.iter().take(MAX_LISTED));
            json!({"count": count, "ranks": ranks, "frames": frames})
        });
        listed.collect()
    }
}

pub(super) async fn stacks(
    context: &ApiContext,
    caller: &Caller,
    job: wire::TrainingRequest,
) -> Result<wire::StacksReply, Status> {
    caller.require(AccessRole::Viewer, Some(&namespace(&job.namespace)?), "read stacks")?;
    let (job, _) = context.find(&job.kind, &job.namespace, &job.name).await?;
    let nodes: BTreeSet<NodeId> = context
        .read(|state| state.replicas_of(job).map(|(_, replica)| replica.node).collect())
        .await?;
    let about = nodes.into_iter().map(|node| (node, question::About::Stacks(job.0)));
    let answers = context.calls.ask_each(about.collect(), AGENT_TIMEOUT).await;
    let json = context
        .render(move |state| stacks_json(state, job, &answers).to_string().into_bytes())
        .await?;
    Ok(wire::StacksReply { json })
}

fn stacks_json(state: &State, job: JobId, answers: &BTreeMap<NodeId, answer::What>) -> Value {
    let location = |rank: Rank| {
        let node =
            state.replica(ReplicaId { job, rank }).and_then(|replica| state.node(replica.node));
        json!({
            "replica": state.job(job).map(|job| job.gang.rank_name(rank)),
            "node": node.map(|node| node.name.as_str()),
        })
    };

    let mut groups: BTreeMap<GroupKey, Group> = BTreeMap::new();
    let mut missing = Vec::new();
    for (id, replica) in state.replicas_of(job).filter(|(_, replica)| !replica.phase.is_exited()) {
        let json = match answers.get(&replica.node) {
            Some(answer::What::Stacks(stacks)) => stacks.replicas.get(&id.rank.0),
            _ => None,
        };
        let stacks: Vec<RankStacks> =
            json.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default();
        if stacks.is_empty() {
            missing.push(location(id.rank));
        }
        for RankStacks { stack, is_stopped, error, workers } in stacks {
            let key = GroupKey { is_stopped, error, frames: stack.frames };
            let group = groups.entry(key).or_default();
            group.ranks.push(StackOwner { process: stack.process, replica: id.rank });
            for worker in workers {
                let (count, ranks) = group.workers.entry(worker.frames).or_default();
                *count = count.saturating_add(worker.count);
                ranks.insert(stack.process.0);
            }
        }
    }

    // The most suspect come first: ranks that cannot run, and then the smallest groups.
    let mut groups = Vec::from_iter(groups);
    for (_, group) in &mut groups {
        group.ranks.sort_unstable();
    }
    groups.sort_by_key(|(key, group)| {
        (!key.is_stopped && !key.frames.is_empty(), group.ranks.len(), group.ranks[0])
    });

    let owner = |owner: &StackOwner| {
        let mut entry = location(owner.replica);
        entry["rank"] = owner.process.0.into();
        entry
    };

    let group = |(key, group): &(GroupKey, Group)| {
        json!({
            "count": group.ranks.len(),
            "ranks": group.ranks.iter().take(MAX_LISTED).map(owner).collect::<Value>(),
            "frames": key.frames,
            "stopped": key.is_stopped,
            "error": key.error,
            "workers": group.workers_json(),
        })
    };
    json!({
        "groups": groups.iter().take(MAX_STACK_GROUPS).map(group).collect::<Value>(),
        "missing": missing,
    })
}
