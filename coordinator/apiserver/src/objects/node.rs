//! Renders a node as a Kubernetes `Node` object.

use muster_kinds::rfc3339;
use muster_model::{
    ConditionStatus, NodeFaultKind, NodeId, Resources, TaintEffect, condition_json, show_gpu_millis,
};
use muster_proto::v1 as wire;
use muster_state::{Node, NodePhase, State};
use serde_json::{Value, json};

use super::disk_pressure::{self, DISK_PRESSURE};
use super::version::with_version;

/// Returns the wire reference to a node.
pub fn node_ref(id: NodeId, node: &Node) -> wire::Ref {
    wire::Ref {
        kind: "Node".into(),
        namespace: String::new(),
        name: node.name.to_string(),
        uid: format!("node-{id}"),
    }
}

/// Renders a node. Returns `None` if it does not exist.
pub fn node_object(state: &State, id: NodeId) -> Option<Value> {
    let node = state.node(id)?;
    let reserved = state.reserved(id);
    let mut object = json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {
            "name": node.name,
            "uid": format!("node-{id}"),
            "labels": node.all_labels(),
            "creationTimestamp": rfc3339(node.created),
        },
        "spec": spec(node),
        "status": {
            "addresses": [{"type": "InternalIP", "address": node.address}],
            "capacity": quantities(&node.capacity),
            "allocatable": quantities(&node.capacity),
            "reserved": quantities(&reserved),
            "free": quantities(&node.capacity.saturating_sub(&reserved)),
            "replicas": state.replicas_on(id)
                .filter_map(|replica| state.replica(replica))
                .filter(|replica| replica.holds_resources)
                .count(),
            "conditions": conditions(state, id, node),
            "nodeInfo": node_info(node),
        },
    });

    let shared: Vec<String> = state.shared_gpus(id).free().map(show_gpu_millis).collect();
    if !shared.is_empty() {
        object["status"]["freeGpuShares"] = json!(shared);
    }
    if let Some(topology) = &node.topology {
        object["status"]["topology"] = json!(topology);
    }
    if !node.all_reduces.is_empty() {
        object["status"]["allReduces"] = json!(node.all_reduces);
    }

    Some(with_version(object, state.tables().nodes.version(&id)))
}

/// Renders `Ready`, followed by one condition for each kind of fault that the node has.
fn conditions(state: &State, id: NodeId, node: &Node) -> Vec<Value> {
    let (ready, since) = match node.phase {
        NodePhase::Ready { since } => (true, since),
        NodePhase::Unreachable { since } => (false, since),
    };
    let mut conditions = vec![json!({
        "type": "Ready",
        "status": if ready { ConditionStatus::True } else { ConditionStatus::Unknown },
        "reason": if ready { "AgentConnected" } else { "AgentUnreachable" },
        "lastTransitionTime": rfc3339(since),
    })];

    for kind in NodeFaultKind::ALL {
        let faults = node.faults.iter().filter(|active| active.fault.kind == kind);
        let Some(since) = faults.clone().map(|active| active.since).min() else { continue };
        let sentences: Vec<String> = faults
            .map(|active| format!("{}. {}", active.fault.message, active.fault.remedy))
            .collect();
        let name = kind.condition();
        conditions.push(condition_json(name, true, name, &sentences.join(" "), since));
    }

    if let Some(mark) = node.taints.iter().find(|mark| mark.taint.key == DISK_PRESSURE) {
        let message = disk_pressure::describe(state, id, node);
        let reason = "DiskAlmostFull";
        conditions.push(condition_json("DiskPressure", true, reason, &message, mark.added));
    }
    conditions
}

/// Renders `nodeInfo`. Clients require all of its fields, but the agent reports only some.
fn node_info(node: &Node) -> Value {
    let labels = node.all_labels();
    let label = |name: &str| labels.get(name).cloned().unwrap_or_default();
    json!({
        "architecture": label("kubernetes.io/arch"),
        "operatingSystem": label("kubernetes.io/os"),
        "kubeletVersion": format!("muster-{}", node.version),
        "kubeProxyVersion": "",
        "containerRuntimeVersion": "",
        "kernelVersion": "",
        "osImage": "",
        "machineID": "",
        "systemUUID": "",
        "bootID": "",
    })
}

fn spec(node: &Node) -> Value {
    let mut spec = serde_json::Map::new();
    if node.cordoned.is_some() {
        spec.insert("unschedulable".into(), true.into());
    }
    if !node.taints.is_empty() {
        let taints = node.taints.iter().map(|mark| {
            let taint = &mark.taint;
            let mut rendered = json!({"key": taint.key, "effect": taint.effect.as_str()});
            if !taint.value.is_empty() {
                rendered["value"] = taint.value.clone().into();
            }
            if taint.effect == TaintEffect::NoExecute {
                rendered["timeAdded"] = rfc3339(mark.added).into();
            }
            rendered
        });
        spec.insert("taints".into(), taints.collect());
    }
    spec.into()
}

fn quantities(resources: &Resources) -> Value {
    resources
        .iter()
        .map(|(name, amount)| (name.to_string(), Value::from(name.quantity(amount))))
        .collect::<serde_json::Map<_, _>>()
        .into()
}
