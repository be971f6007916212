//! Records the faults of a node, with an event for each change.
//!
//! The agent itself removes broken GPUs from the node's capacity. Other faults taint the node.

use muster_model::{NodeFault, NodeFaultKind, Severity, Taint, TaintEffect, Timestamp, Uid};

use crate::command::{Accepted, NodeFaults, Notice};
use crate::draft::Draft;
use crate::health::ActiveFault;
use crate::record::{Node, NodeTaint};

/// A node with a dead port may still do useful work, so it is only avoided.
const TAINTS: [(NodeFaultKind, &str, TaintEffect); 2] = [
    (NodeFaultKind::HealthCheck, "muster.dev/health-check-failed", TaintEffect::NoSchedule),
    (NodeFaultKind::Port, "muster.dev/network-port-fault", TaintEffect::PreferNoSchedule),
];

pub(super) fn decide(draft: &mut Draft<'_>, report: &NodeFaults) -> Accepted {
    let Some(mut node) = draft.node(report.node).cloned() else { return Accepted::Done };
    let key = node.event_key();
    let uid = Uid(format!("node-{}", report.node));
    let before = std::mem::take(&mut node.faults);

    for ActiveFault { fault, .. } in &before {
        if !report.faults.contains(fault) {
            draft.object_event(&key, &uid, &cleared(fault));
        }
    }
    for fault in &report.faults {
        let known = before.iter().find(|active| active.fault == *fault);
        if known.is_none() {
            draft.object_event(&key, &uid, &found(fault));
        }
        let since = known.map_or(draft.now, |active| active.since);
        node.faults.push(ActiveFault { fault: fault.clone(), since });
    }

    update_taints(&mut node, draft.now);
    draft.set_node(report.node, Some(node));
    Accepted::Done
}

fn found(fault: &NodeFault) -> Notice {
    let message = format!("{}. {}", fault.message, fault.remedy);
    Notice { severity: Severity::Warning, reason: fault.kind.condition().into(), message }
}

fn cleared(fault: &NodeFault) -> Notice {
    let message = format!("No longer reported: {}.", fault.message);
    Notice { severity: Severity::Normal, reason: "FaultCleared".into(), message }
}

fn update_taints(node: &mut Node, now: Timestamp) {
    for (kind, key, effect) in TAINTS {
        let taint = Taint { key: key.into(), value: String::new(), effect };
        let is_same = |existing: &NodeTaint| existing.taint.has_same_key_and_effect(&taint);
        if !node.faults.iter().any(|active| active.fault.kind == kind) {
            node.taints.retain(|existing| !is_same(existing));
        } else if !node.taints.iter().any(is_same) {
            node.taints.push(NodeTaint { taint, added: now });
        }
    }
    node.taints.sort_by(|a, b| (&a.taint.key, a.taint.effect).cmp(&(&b.taint.key, b.taint.effect)));
}
