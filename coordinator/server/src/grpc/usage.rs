//! The `GetUsage` call: reports the current resource usage of nodes and replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_apiserver::{Caller, LeaderView, job_ref, job_summary};
use muster_model::{AccessRole, JobId, Rank, ReplicaId};
use muster_proto::v1 as wire;
use muster_proto::v1::{answer, question};
use muster_state::{Job, Node, State};
use tonic::Status;

use super::api::ApiContext;
use super::apply;
use super::objects::ObjectType;

/// Timeout for the agents' responses.
const AGENT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of jobs in a reply.
const MAX_JOBS: usize = 1000;

pub(super) async fn usage(
    context: &ApiContext,
    caller: &Caller,
    request: wire::GetUsageRequest,
) -> Result<wire::GetUsageReply, Status> {
    let namespace = match &*request.namespace {
        "" => None,
        named => Some(apply::namespace(named)?),
    };
    caller.require(AccessRole::Viewer, namespace.as_ref(), "see what jobs use")?;

    let sees_nodes = ObjectType::named("nodes")?.authorize(caller, "list", "", None).is_ok();
    // Agents are connected only to the leader. On any other member this read fails with a redirect.
    context.read(|_| ()).await?;
    let about = question::About::Usage(wire::UsageWanted {});
    let answers = context.calls.ask_all(about, AGENT_TIMEOUT).await.into_iter();
    let usage = |(node, answer)| match answer {
        answer::What::Usage(measured) => Some((node, measured)),
        _ => None,
    };
    let mut measured: BTreeMap<_, _> = answers.filter_map(usage).collect();

    let owned_context = context.clone();
    let reply = context.read(move |state| {
        let tables = state.tables();
        let is_wanted =
            |job: &Job| namespace.as_ref().is_none_or(|namespace| job.key.namespace == *namespace);
        let nodes = tables.nodes.iter();
        let nodes = nodes.map(|(id, node)| node_usage(state, node, measured.remove(id), is_wanted));
        let mut nodes: Vec<wire::NodeUsage> = nodes.collect();
        if !sees_nodes {
            nodes.retain(|node| !node.replicas.is_empty());
            for node in nodes.iter_mut() {
                node.usage = None;
            }
        }

        let leader = LeaderView {
            waits: &owned_context.pending_reasons,
            details: &owned_context.preparation,
        };
        let is_active =
            |id: &JobId| state.status(*id).is_some_and(|status| !status.phase.is_final());
        let jobs = tables.jobs.iter().filter(|(id, job)| is_wanted(job) && is_active(id));
        let jobs = jobs.take(MAX_JOBS).map(|(id, job)| wire::ActiveJob {
            job: Some(job_ref(&job.key, &job.uid)),
            summary: job_summary(state, leader, *id),
        });
        wire::GetUsageReply { nodes, jobs: jobs.collect() }
    });

    reply.await
}

fn node_usage(
    state: &State,
    node: &Node,
    measured: Option<wire::Measured>,
    is_wanted: impl Fn(&Job) -> bool,
) -> wire::NodeUsage {
    let wire::Measured { node: usage, replicas } = measured.unwrap_or_default();
    let replica_usage = |measured: wire::MeasuredReplica| {
        let id =
            measured.replica.map(|id| ReplicaId { job: JobId(id.job), rank: Rank(id.rank) })?;
        let job = state.job(id.job)?;
        is_wanted(job).then(|| wire::ReplicaUsage {
            job: Some(job_ref(&job.key, &job.uid)),
            replica: job.gang.rank_name(id.rank),
            usage: measured.usage,
            next_restart: measured.next_restart,
        })
    };
    wire::NodeUsage {
        name: node.name.to_string(),
        capacity: node.capacity.iter().map(|(name, amount)| (name.to_string(), amount)).collect(),
        usage,
        replicas: replicas.into_iter().filter_map(replica_usage).collect(),
    }
}
