//! Moves a gang that keeps failing on one node to another. The node may have a fault that no check
//! finds, or the program may be wrong, so the node stays open to all other jobs.

use muster_model::{Cause, ExitStatus, JobId, NodeId, ReplicaId, Severity};

use super::faults::edit_health;
use crate::draft::Draft;
use crate::record::{Failure, Node};
use crate::training::LocalCheckpoints;

/// Limit for the nodes that a gang avoids.
const MAX_AVOIDED_NODES: usize = 4;

/// Notes the node of the blamed rank, and leaves it if it was also blamed for the previous failure.
pub(super) fn after_failure(draft: &mut Draft<'_>, job: JobId, failure: &Failure, stable: bool) {
    let id = ReplicaId { job, rank: failure.rank };
    let Some(replica) = draft.replica(id) else { return };
    let uses_gpus = draft.expect_job(job).gang.role(replica.role).uses_gpus();
    let has_not_started = matches!(failure.status, ExitStatus::StartFailed { .. });
    if !(uses_gpus || has_not_started) {
        return;
    }

    let node = replica.node;
    let is_repeated = !stable && draft.expect_gang(job).health.blamed_node == Some(node);
    let blamed_node = (has_not_started || failure.status.cause() == Cause::Program).then_some(node);
    edit_health(draft, job, |health| health.blamed_node = blamed_node);
    if is_repeated && blamed_node.is_some() {
        leave_node_of(draft, id);
    }
}

/// Gives up a replica's node at the next restart, if another node has room for the replica.
pub(super) fn leave_node_of(draft: &mut Draft<'_>, id: ReplicaId) {
    let Some(node_id) = draft.replica(id).map(|replica| replica.node) else { return };
    let Some(name) = draft.node(node_id).map(|node| node.name.clone()) else { return };
    let mut nodes = draft.base.tables().nodes.iter();
    let has_alternative =
        nodes.any(|(other, node)| *other != node_id && could_take(draft, id, *other, node));
    if !has_alternative || LocalCheckpoints::of(draft, id.job).is_some() {
        return;
    }

    edit_health(draft, id.job, |health| {
        health.leaving = Some(node_id);
        if !health.avoided_nodes.contains(&name) {
            health.avoided_nodes.push(name);
        }
        if health.avoided_nodes.len() > MAX_AVOIDED_NODES {
            health.avoided_nodes.remove(0);
        }
    });
}

/// Whether a node that the gang has not left before has room for a replica.
fn could_take(draft: &Draft<'_>, id: ReplicaId, node_id: NodeId, node: &Node) -> bool {
    let Some(replica) = draft.replica(id) else { return false };
    let gang = draft.expect_gang(id.job);
    let role = draft.expect_job(id.job).gang.role(replica.role);
    let free = node.capacity.saturating_sub(&draft.base.reserved(node_id));
    free.covers(&super::repair::whole_request(role))
        && !gang.health.avoided_nodes.contains(&node.name)
        && !gang.cuda_need(role).is_some_and(|need| node.lacks_cuda(need))
        && !(node.is_owner_only() && draft.base.is_guest_job(draft.expect_job(id.job)))
        && node.obstacle(&gang.node_rules(role).tolerating_spares()).is_none()
}

/// Whether the gang is about to leave a node for the first time. A failure that has repeated so far
/// may then still be that of the node.
pub(super) fn is_first_move(draft: &Draft<'_>, job: JobId) -> bool {
    let health = &draft.expect_gang(job).health;
    health.leaving.is_some() && health.avoided_nodes.len() == 1
}

/// Tells the owner of a restarting job that it leaves a node.
pub(super) fn announce(draft: &mut Draft<'_>, job: JobId) {
    let leaving = draft.expect_gang(job).health.leaving;
    let Some(node) = leaving.and_then(|id| draft.node(id)) else { return };
    let message =
        format!("The gang has failed twice in a row on node {}, and tries another.", node.name);
    draft.event(job, Severity::Warning, "AvoidingNode".into(), message);
}
