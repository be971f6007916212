//! Tells the nodes of a gang how to merge their copies of the job's folder (ADR 73).

use std::collections::BTreeSet;

use muster_model::{Attempt, MergeOrder, MergePeer, MergeTask, NodeId, Rank, ReplicaId};

use crate::level::Level;
use crate::own_checkpoints::takes_turns;
use crate::record::{Job, Node, NodePhase, Replica};
use crate::state::State;
use crate::training::Training;

impl State {
    /// Returns what a replica's node does with its copy of the folder, or `None` if it has no copy,
    /// or if the job's copies are not merged.
    pub(crate) fn merge_order(&self, job: &Job, replica: &Replica) -> Option<MergeOrder> {
        let has_copy =
            |replica: &Replica| job.gang.role(replica.role).pod.options().folder().is_some();
        let own = self.node(replica.node)?;
        let training = self.tables().trainings.get(&job.id);
        // The module brings its checkpoints to the nodes by itself.
        let has_checkpoints = training.and_then(Training::last_with_checkpoints).is_some();
        let is_gang = replica.index.is_none() && !job.gang.is_service() && !takes_turns(job);
        if !has_copy(replica) || has_checkpoints || !is_gang || !knows_merges(own) {
            return None;
        }

        let id = |rank| ReplicaId { job: job.id, rank: Rank(rank) };
        let mut node_ids = BTreeSet::new();
        let mut nodes: Vec<&Node> = Vec::new();
        let mut has_survivors = false;
        for (_, member) in self.tables().replicas.range(id(0)..=id(u32::MAX)) {
            has_survivors |= member.adopted_fence.is_some();
            if has_copy(member) && node_ids.insert(member.node) {
                nodes.push(self.node(member.node)?);
            }
        }

        let first = *nodes.first()?;
        let task = if self.earlier_starts(job).is_none() {
            MergeTask::Record
        } else if let Some(reason) = obstacle(&nodes, has_survivors) {
            // One warning is enough.
            let speaker = nodes.iter().find(|node| knows_merges(node))?;
            if speaker.name == own.name { MergeTask::Warn { reason } } else { MergeTask::Record }
        } else if first.name == own.name {
            let members = nodes[1..].iter().copied().map(peer).collect();
            let may_have_moved = replica.fence.attempt > Attempt(1) && !has_survivors;
            let others = if may_have_moved { self.peers_outside(&node_ids) } else { Vec::new() };
            MergeTask::Collect { members, others }
        } else {
            MergeTask::Receive(peer(first))
        };
        Some(MergeOrder { nodes: nodes.iter().map(|node| node.name.to_string()).collect(), task })
    }

    /// Returns the reachable nodes outside a gang. The state does not record where a job has run.
    fn peers_outside(&self, gang: &BTreeSet<NodeId>) -> Vec<MergePeer> {
        let mut peers = Vec::new();
        for (id, node) in self.tables().nodes.iter() {
            let is_reachable = !matches!(node.phase, NodePhase::Unreachable { .. });
            let can_answer = is_reachable && knows_merges(node) && !node.peer_address.is_empty();
            if can_answer && !gang.contains(id) {
                peers.push(peer(node));
            }
        }
        peers
    }
}

/// Returns why the nodes of a gang cannot merge their copies.
fn obstacle(nodes: &[&Node], has_survivors: bool) -> Option<String> {
    if nodes.len() == 1 {
        return None;
    }
    if let Some(node) = nodes.iter().find(|node| !knows_merges(node)) {
        return Some(format!("the agent of node {} is older than 0.4", node.name));
    }
    if let Some(node) = nodes.iter().find(|node| node.peer_address.is_empty()) {
        return Some(format!("node {} has no address for other agents", node.name));
    }
    has_survivors.then(|| "some of its processes have survived the restart".to_owned())
}

fn knows_merges(node: &Node) -> bool {
    Level::of_version(&node.version) >= Level::V0_4
}

fn peer(node: &Node) -> MergePeer {
    MergePeer { node: node.name.to_string(), address: node.peer_address.clone() }
}
