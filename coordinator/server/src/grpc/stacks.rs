//! Where the training processes of a job are at this moment.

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

/// Longer than an agent waits for a shim.
const ANSWERS_WITHIN: Duration = Duration::from_secs(10);
/// More groups would not fit into a message, and tell nobody anything.
const GROUPS: usize = 100;

pub(super) async fn stacks(
    context: &ApiContext,
    caller: &Caller,
    job: wire::TrainingRequest,
) -> Result<wire::StacksReply, Status> {
    caller.require(AccessRole::Viewer, Some(&namespace(&job.namespace)?), "read stacks")?;
    let (job, _) = context.find(&job.kind, &job.namespace, &job.name).await?;
    let nodes: BTreeSet<NodeId> =
        context.read(|state| state.replicas_of(job).map(|(_, one)| one.node).collect()).await?;
    let about = nodes.into_iter().map(|node| (node, question::About::Stacks(job.0)));
    let answers = context.calls.ask_each(about.collect(), ANSWERS_WITHIN).await;
    let json =
        context.render(move |state| shown(state, job, &answers).to_string().into_bytes()).await?;
    Ok(wire::StacksReply { json })
}

fn shown(state: &State, job: JobId, answers: &BTreeMap<NodeId, answer::What>) -> Value {
    let place = |rank: Rank| {
        let node = state.replica(ReplicaId { job, rank }).and_then(|one| state.node(one.node));
        json!({
            "replica": state.job(job).map(|job| job.gang.rank_name(rank)),
            "node": node.map(|node| node.name.as_str()),
        })
    };
    let (mut groups, mut missing) = (StackGroups::default(), Vec::new());
    for (id, replica) in state.replicas_of(job).filter(|(_, one)| !one.phase.is_exited()) {
        let json = match answers.get(&replica.node) {
            Some(answer::What::Stacks(stacks)) => stacks.replicas.get(&id.rank.0),
            _ => None,
        };
        let stacks: Vec<Stack> =
            json.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default();
        if stacks.is_empty() {
            missing.push(place(id.rank));
        }
        stacks.into_iter().for_each(|stack| groups.add(id.rank, stack));
    }
    let owner = |one: &StackOwner| {
        let mut shown = place(one.replica);
        shown["rank"] = one.process.0.into();
        shown
    };
    let group = |one: &StackGroup| {
        let ranks: Value = one.named.iter().map(owner).collect();
        json!({"count": one.count, "ranks": ranks, "frames": one.frames})
    };
    json!({"groups": groups.0.iter().take(GROUPS).map(group).collect::<Value>(), "missing": missing})
}
