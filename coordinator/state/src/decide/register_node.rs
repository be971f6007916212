//! Registers a node and marks it ready when its agent opens a session.
//!
//! A name belongs to the agent that registered it first, until an operator removes the node. If
//! another machine could take the name, it would be ordered to clear its own replicas, and the
//! first machine's replicas would be attributed to it.

use muster_model::Reason;

use crate::command::{Accepted, RegisterNode};
use crate::draft::Draft;
use crate::record::{Node, NodePhase};

pub(super) fn decide(draft: &mut Draft<'_>, register: &RegisterNode) -> Result<Accepted, Reason> {
    let now = draft.now;
    let known = draft.base.node_id(register.name.as_str());
    let id = known.unwrap_or_else(|| draft.new_node_id());
    let old = draft.node(id);
    if let Some(old) = old
        && !old.agent.is_empty()
        && old.agent != register.agent
    {
        let node = old.name.clone();
        let address = old.address.clone();
        return Err(Reason::NodeNameTaken { node, address });
    }

    let phase = match old.map(|node| node.phase) {
        Some(NodePhase::Ready { since }) => NodePhase::Ready { since },
        _ => NodePhase::Ready { since: now },
    };

    let previous = old.cloned();
    let node = Node {
        name: register.name.clone(),
        address: register.address.clone(),
        capacity: register.capacity.clone(),
        labels: register.labels.clone(),
        set_labels: previous.as_ref().map(|node| node.set_labels.clone()).unwrap_or_default(),
        cordoned: previous.as_ref().and_then(|node| node.cordoned),
        topology: previous.as_ref().and_then(|node| node.topology.clone()),
        all_reduces: previous.as_ref().map(|node| node.all_reduces.clone()).unwrap_or_default(),
        faults: previous.as_ref().map(|node| node.faults.clone()).unwrap_or_default(),
        taints: previous.map(|node| node.taints).unwrap_or_default(),
        version: register.version.clone(),
        agent: register.agent.clone(),
        cut_off: register.cut_off,
        peer_address: register.peer_address.clone(),
        watch_address: register.watch_address.clone(),
        members: sorted(&register.members),
        created: old.map_or(now, |node| node.created),
        phase,
    };
    draft.set_node(id, Some(node));
    Ok(Accepted::Registered(id))
}

/// Sorts and deduplicates addresses, so that lists of them can be compared.
pub(super) fn sorted(members: &[String]) -> Vec<String> {
    let mut sorted = members.to_vec();
    sorted.sort_unstable();
    sorted.dedup();
    sorted
}
