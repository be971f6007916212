//! Marks a node as unreachable when its agent's lease expires. Nothing new is placed on the node.
//!
//! Its replicas may still be running, and a second live attempt would be worse than waiting. Their
//! gangs therefore keep their placement until the agent reconnects, its self-fencing timeout passes
//! (see [`super::cut_off`]), or an operator removes the node.

use std::collections::BTreeSet;

use muster_model::JobId;

use crate::command::{Accepted, NodeUnreachable};
use crate::draft::Draft;
use crate::messages;
use crate::record::{Node, NodePhase};

pub(super) fn decide(draft: &mut Draft<'_>, unreachable: &NodeUnreachable) -> Accepted {
    let Some(node) = draft.node(unreachable.node).filter(|node| node.phase.is_ready()) else {
        return Accepted::Done;
    };
    let name = node.name.clone();
    let cut_off = node.cut_off;
    let node = Node { phase: NodePhase::Unreachable { since: draft.now }, ..node.clone() };
    draft.set_node(unreachable.node, Some(node));
    let live = draft
        .base
        .replicas_on(unreachable.node)
        .filter(|id| draft.replica(*id).is_some_and(|replica| !replica.phase.is_exited()));
    let jobs: BTreeSet<JobId> = live.map(|id| id.job).collect();
    for job in jobs {
        messages::node_unreachable(draft, job, &name, cut_off);
    }
    if muster_model::seeded_bug("assume_lost_is_dead") {
        use muster_model::{Exit, ExitStatus, ReplicaPhase};
        let at = draft.now;
        for id in draft.base.replicas_on(unreachable.node) {
            let exit = Exit { status: ExitStatus::Lost, after_stop: false, message: None };
            crate::lifecycle::set_replica_phase(draft, id, ReplicaPhase::Exited { exit, at });
        }
    }
    Accepted::Done
}
