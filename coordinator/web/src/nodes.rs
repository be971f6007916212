//! The nodes page, and the GPU usage of each node.

use std::collections::BTreeMap;

use muster_apimachinery::ApiStatus;
use muster_apiserver::{AccessRequest, Caller, Reader};
use muster_model::{JobId, JobKey, NodeId, ResourceName, RestartPolicy};
use muster_state::{Node, NodePhase, State};
use serde::Serialize;
use serde_json::{Value, json};

use super::subject::{Result, resource};
use super::view::{PAGE_ROWS, View, gpus, milli_gpus};

/// With more GPU nodes than this, the cluster page shows one combined bar instead of one per node.
const MAX_NODE_BARS: usize = 256;

#[derive(Default, Serialize)]
pub(super) struct Totals {
    nodes: usize,
    unreachable: usize,
    cordoned: usize,
    gpus: u64,
    used: u64,
    /// Free GPUs on nodes that accept jobs.
    free: u64,
}

/// The resources that one job holds.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Share<'s> {
    /// `None` for the combined share of the jobs that the user may not see.
    job: Option<&'s JobKey>,
    gpus: f64,
    ranks: u32,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    never_restarts: bool,
}

pub(super) fn require(caller: &Caller, verb: &str, name: &str) -> Result<()> {
    let resource = resource("Node").ok_or_else(ApiStatus::no_such_resource)?;
    muster_apiserver::require(
        caller,
        AccessRequest { resource, name, subresource: "", verb, namespace: None },
    )
}

/// Requires permission to evict pods in all namespaces, which draining needs.
pub(super) fn require_eviction(caller: &Caller) -> Result<()> {
    let resource = resource("Pod").ok_or_else(ApiStatus::no_such_resource)?;
    muster_apiserver::require(
        caller,
        AccessRequest {
            resource,
            name: "",
            subresource: "eviction",
            verb: "create",
            namespace: None,
        },
    )
}

fn phase(node: &Node) -> &'static str {
    match (node.phase.is_ready(), node.cordoned) {
        (false, _) => "Unreachable",
        (true, Some(_)) => "Cordoned",
        (true, None) => "Ready",
    }
}

pub(super) fn totals(state: &State) -> Totals {
    let mut totals = Totals::default();
    for (id, node) in state.tables().nodes.iter() {
        let (capacity, used) = (gpus(&node.capacity), gpus(&state.reserved(*id)));
        totals.nodes += 1;
        totals.gpus += capacity;
        totals.used += used;
        match (node.phase.is_ready(), node.cordoned) {
            (false, _) => totals.unreachable += 1,
            (true, Some(_)) => totals.cordoned += 1,
            (true, None) => totals.free += capacity.saturating_sub(used),
        }
    }
    totals
}

/// Returns the largest shares on `nodes`.
fn shares<'v>(view: View<'v>, nodes: &[NodeId]) -> Vec<Share<'v>> {
    let mut counts = BTreeMap::new();
    for id in nodes.iter().flat_map(|node| view.state.replicas_on(*node)) {
        if let Some(replica) = view.state.replica(id).filter(|replica| replica.holds_resources) {
            *counts.entry((id.job, replica.role.0)).or_insert(0_u32) += 1;
        }
    }
    let mut shares: BTreeMap<Option<JobId>, Share<'_>> = BTreeMap::new();
    for ((id, role), ranks) in counts {
        let Some(job) = view.state.job(id) else { continue };
        let visible = Reader::Caller(view.caller).may_list(job).then_some(job);
        let share = shares.entry(visible.map(|job| job.id)).or_default();
        share.job = visible.map(|job| &job.key);
        share.gpus += milli_gpus(&job.gang.roles[role]) * f64::from(ranks) / 1000.0;
        share.ranks += ranks;
        share.never_restarts |=
            job.gang.roles.iter().any(|role| role.restart == RestartPolicy::Never);
    }
    let mut shares: Vec<_> = shares.into_values().collect();
    shares.sort_by(|first, second| second.gpus.total_cmp(&first.gpus));
    shares.truncate(PAGE_ROWS);
    shares
}

/// Returns the GPU usage bars. A user who may not list nodes gets one combined bar.
pub(super) fn bars(view: View<'_>) -> Vec<Value> {
    let nodes = view.state.tables().nodes.iter();
    let mut nodes: Vec<_> = nodes.filter(|(_, node)| gpus(&node.capacity) > 0).collect();
    if nodes.len() > MAX_NODE_BARS || require(view.caller, "list", "").is_err() {
        let ids: Vec<NodeId> = nodes.iter().map(|(id, _)| **id).collect();
        let Totals { gpus, used, .. } = totals(view.state);
        return vec![json!({"gpus": gpus, "used": used, "shares": shares(view, &ids)})];
    }
    nodes.sort_by_key(|(_, node)| &node.name);
    nodes.into_iter().map(|(id, node)| bar(view, *id, node)).collect()
}

fn bar(view: View<'_>, id: NodeId, node: &Node) -> Value {
    json!({
        "name": node.name,
        "phase": phase(node),
        "gpus": gpus(&node.capacity),
        "used": gpus(&view.state.reserved(id)),
        "shares": shares(view, &[id]),
    })
}

pub(super) fn page(view: View<'_>) -> Result {
    require(view.caller, "list", "")?;
    let (matches, nodes) = (view.filter(), view.state.tables().nodes.iter());
    let mut nodes: Vec<_> =
        nodes.filter(|(_, node)| matches(&[node.name.as_str(), phase(node)])).collect();
    // Nodes that need attention come first.
    nodes.sort_by_key(|(_, node)| {
        (node.phase.is_ready(), node.cordoned.is_none(), node.taints.is_empty(), &node.name)
    });
    Ok(
        json!({"totals": totals(view.state), "nodes": view.rows(&nodes, |(id, node)| Some(row(view, **id, node)))}),
    )
}

fn row(view: View<'_>, id: NodeId, node: &Node) -> Value {
    let reserved = view.state.reserved(id);
    let amount = |name: ResourceName| {
        format!("{} of {}", name.show(reserved.get(&name)), name.show(node.capacity.get(&name)))
    };
    let may_cordon = require(view.caller, "patch", node.name.as_str()).is_ok();
    json!({
        "bar": bar(view, id, node),
        "since": match node.phase {
            NodePhase::Ready { since } => node.cordoned.unwrap_or(since),
            NodePhase::Unreachable { since } => since,
        },
        "cordoned": node.cordoned.is_some(),
        "address": node.address,
        "version": node.version,
        "cpu": amount(ResourceName::cpu()),
        "memory": amount(ResourceName::memory()),
        "taints": node.taints.iter().map(|mark| mark.taint.to_string()).collect::<Vec<_>>(),
        "labels": node.all_labels(),
        "mayCordon": may_cordon,
        "mayDrain": may_cordon && require_eviction(view.caller).is_ok(),
    })
}
