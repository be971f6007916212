//! The pages of nodes, with what jobs have reserved there and what they use.

use std::collections::BTreeMap;

use muster_apimachinery::ApiStatus;
use muster_apiserver::{AccessRequest, Caller, Reader};
use muster_driver::Clock;
use muster_model::{JobId, JobKey, NodeId, ResourceName, RestartPolicy};
use muster_state::{Node, NodePhase, State};
use serde::Serialize;
use serde_json::{Value, json};

use super::subject::{Result, not_found, resource};
use super::view::{PAGE_ROWS, View, gpus, milli_gpus};

/// With more GPU nodes than this, the cluster page shows one combined bar instead of one per node.
const MAX_NODE_BARS: usize = 256;
/// How many of a node's latest readings the list shows.
const LISTED_READINGS: usize = 45;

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
        AccessRequest { subresource: "eviction", ..AccessRequest::new("create", resource, None) },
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
        let capacity = gpus(&node.capacity);
        let used = gpus(&state.reserved(*id));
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

/// Returns how busy the GPUs of all nodes are on average, if the user may list nodes.
pub(super) fn gpu_percent(view: View<'_>) -> Option<u64> {
    require(view.caller, "list", "").ok()?;
    let records = view.utilization.records();
    let now = Clock.now();
    let meters = records.nodes.values().filter(|meter| meter.gpu_percent(now).is_some());
    let percents = meters.flat_map(|meter| meter.gpus()).filter_map(|gpu| gpu.percent);
    let (sum, count) =
        percents.fold((0_u64, 0_u64), |(sum, count), one| (sum + u64::from(one), count + 1));
    sum.checked_div(count)
}

fn bar(view: View<'_>, id: NodeId, node: &Node) -> Value {
    let busy =
        view.utilization.records().nodes.get(&id).and_then(|meter| meter.gpu_percent(Clock.now()));
    json!({
        "name": node.name,
        "busy": busy,
        "phase": phase(node),
        "gpus": gpus(&node.capacity),
        "used": gpus(&view.state.reserved(id)),
        "shares": shares(view, &[id]),
    })
}

pub(super) fn page(view: View<'_>) -> Result {
    require(view.caller, "list", "")?;
    let matches = view.filter();
    let nodes = view.state.tables().nodes.iter();
    let mut nodes: Vec<_> =
        nodes.filter(|(_, node)| matches(&[node.name.as_str(), phase(node)])).collect();
    // Nodes that need attention come first.
    nodes.sort_by_key(|(_, node)| {
        (node.phase.is_ready(), node.cordoned.is_none(), node.taints.is_empty(), &node.name)
    });
    let readings = view.rows(&nodes, |(id, _)| Some(readings(view, **id, LISTED_READINGS)));
    Ok(json!({
        "totals": totals(view.state),
        "nodes": view.rows(&nodes, |(id, node)| Some(row(view, **id, node))),
        "readings": readings,
    }))
}

pub(super) fn node_page(view: View<'_>) -> Result {
    let name = view.text("name");
    require(view.caller, "get", name)?;
    let found = view.state.node_id(name).and_then(|id| Some((id, view.state.node(id)?)));
    let (id, node) = found.ok_or_else(|| not_found(format!("Node {name:?} was not found.")))?;
    let readings = readings(view, id, usize::MAX);
    let row = row(view, id, node);
    let records = view.utilization.records();
    let now = Clock.now();
    let ranks = view.state.replicas_on(id).filter_map(|replica| {
        let job = view.state.job(replica.job)?;
        let reading = records.jobs.get(&job.id)?.ranks.get(&replica.rank)?.current(now)?;
        let name = job.gang.rank_name(replica.rank);
        let is_visible = Reader::Caller(view.caller).may_list(job);
        is_visible.then(|| json!({"job": job.key, "name": name, "now": reading}))
    });
    let meter = records.nodes.get(&id).filter(|meter| meter.current(now).is_some());
    let gpus = meter.into_iter().flat_map(|meter| meter.gpus()).map(|gpu| {
        json!({
            "index": gpu.index,
            "busy": gpu.percent,
            "memory": gpu.memory,
            "total": gpu.memory_total,
        })
    });
    let ranks: Vec<Value> = ranks.take(PAGE_ROWS).collect();
    let gpus: Vec<Value> = gpus.collect();
    Ok(json!({"node": row, "readings": readings, "ranks": ranks, "gpus": gpus}))
}

fn readings(view: View<'_>, id: NodeId, max_points: usize) -> Value {
    view.utilization.records().nodes.get(&id).map_or(
        Value::Null,
        |meter| json!({"now": meter.current(Clock.now()), "history": meter.history(max_points)}),
    )
}

fn row(view: View<'_>, id: NodeId, node: &Node) -> Value {
    let reserved = view.state.reserved(id);
    let amount = |name: ResourceName| json!({"used": name.show(reserved.get(&name)), "limit": name.show(node.capacity.get(&name))});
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
        "cores": node.capacity.get(&ResourceName::cpu()) as f64 / 1000.0,
        "mebibytes": node.capacity.get(&ResourceName::memory()) >> 20,
        "taints": node.taints.iter().map(|mark| mark.taint.to_string()).collect::<Vec<_>>(),
        "labels": node.all_labels(),
        "mayCordon": may_cordon,
        "mayDrain": may_cordon && require_eviction(view.caller).is_ok(),
    })
}
