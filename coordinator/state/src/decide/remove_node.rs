//! Removes an unreachable node after an operator has confirmed that it will not return and that
//! nothing runs on it. Its replicas count as lost, and their gangs may restart elsewhere.

use muster_model::{Exit, ExitStatus, Reason, ReplicaPhase};

use crate::command::{Accepted, RemoveNode};
use crate::data;
use crate::draft::Draft;
use crate::lifecycle;

pub(super) fn decide(draft: &mut Draft<'_>, remove: &RemoveNode) -> Result<Accepted, Reason> {
    let not_found = || Reason::NodeNotFound { node: remove.name.clone() };
    let id = draft.base.node_id(&remove.name).ok_or_else(not_found)?;
    let node = draft.node(id).ok_or_else(not_found)?;
    if node.phase.is_ready() {
        return Err(Reason::NodeInUse { node: node.name.clone() });
    }
    draft.remove_object_events(&node.event_key());
    draft.set_node(id, None);
    data::forget_node(draft, id);
    let replicas: Vec<_> = draft.base.replicas_on(id).collect();
    for replica in replicas {
        // Handling the previous replica's loss may have moved this one to another node.
        let live = draft
            .replica(replica)
            .is_some_and(|record| record.node == id && !record.phase.is_exited());
        if live {
            let exit = Exit { status: ExitStatus::Lost, after_stop: false, message: None };
            let at = draft.now;
            lifecycle::set_replica_phase(draft, replica, ReplicaPhase::Exited { exit, at });
        }
    }
    lifecycle::update_eviction_timers(draft, id);
    Ok(Accepted::Done)
}
