//! The `GetStacks` call: collects the current stack traces of a job's training processes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_apiserver::Caller;
use muster_model::{
    AccessRole, JobId, NodeId, Rank, ReplicaId, Stack, StackGroup, StackGroups, StackOwner,
};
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

    let mut groups = StackGroups::default();
    let mut missing = Vec::new();
    for (id, replica) in state.replicas_of(job).filter(|(_, replica)| !replica.phase.is_exited()) {
        let json = match answers.get(&replica.node) {
            Some(answer::What::Stacks(stacks)) => stacks.replicas.get(&id.rank.0),
            _ => None,
        };
        let stacks: Vec<Stack> =
            json.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default();
        if stacks.is_empty() {
            missing.push(location(id.rank));
        }
        for stack in stacks {
            groups.add(id.rank, stack);
        }
    }

    let owner = |owner: &StackOwner| {
        let mut entry = location(owner.replica);
        entry["rank"] = owner.process.0.into();
        entry
    };

    let group = |group: &StackGroup| {
        let ranks: Value = group.named.iter().map(owner).collect();
        json!({"count": group.count, "ranks": ranks, "frames": group.frames})
    };
    json!({
        "groups": groups.0.iter().take(MAX_STACK_GROUPS).map(group).collect::<Value>(),
        "missing": missing,
    })
}
