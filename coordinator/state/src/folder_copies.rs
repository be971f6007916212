//! Tells the nodes of a gang how to merge their copies of the job's folder (ADR 73).

use std::collections::BTreeSet;
use std::net::SocketAddr;

use muster_model::{
    Attempt, MergeCheckpoints, MergeOrder, MergePeer, MergeTask, NodeId, Rank, ReplicaId, Timestamp,
};

use crate::Policy;
use crate::draft::Draft;
use crate::own_checkpoints::takes_turns;
use crate::record::{Job, Node, NodePhase, Replica};
use crate::state::State;
use crate::training::LocalCheckpoints;

impl Job {
    /// Returns an absolute path of a node relative to the parent of its copy of the job's folder,
    /// if it is in there.
    pub fn path_in_copies<'p>(&self, path: &'p str) -> Option<&'p str> {
        Some(path.split_once(&format!("/folders/{}/copy/", self.uid))?.1)
    }
}

impl State {
    /// Returns what a replica's node does with its copy of the folder, or `None` if it has no copy,
    /// or if the job's copies are not merged.
    pub(crate) fn merge_order(&self, job: &Job, replica: &Replica) -> Option<MergeOrder> {
        let has_copy =
            |replica: &Replica| job.gang.role(replica.role).pod.options().folder().is_some();
        let own = self.node(replica.node)?;
        if !has_copy(replica) || !restarts_as_gang(job, replica) {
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

        let mut checkpoints = self.checkpoints_in_copies(job);

        let first = *nodes.first()?;
        let task = if self.earlier_starts(job).is_none() {
            MergeTask::Record
        } else if let Some(reason) = obstacle(&nodes, has_survivors) {
            // The module resumes without a merge, and survivors have their state in memory.
            let is_required = !has_survivors;
            if checkpoints.is_some() {
                MergeTask::Record
            } else {
                MergeTask::Warn { reason, is_required }
            }
        } else if first.name == own.name {
            let members = nodes[1..].iter().copied().map(peer).collect();
            let may_have_moved = replica.fence.attempt > Attempt(1) && !has_survivors;
            let mut others = Vec::new();
            if may_have_moved {
                others = self.peers_outside(job, &node_ids);
                if let Some(checkpoints) = &mut checkpoints {
                    checkpoints.required_nodes = self.nodes_to_hand_over(job, &node_ids);
                }
            }
            MergeTask::Collect { members, others }
        } else {
            MergeTask::Receive(peer(first))
        };

        let nodes = nodes.iter().map(|node| node.name.to_string()).collect();
        Some(MergeOrder { nodes, task, checkpoints })
    }

    /// Returns `None` unless the job may have checkpoints of the module, wherever they are.
    pub(crate) fn checkpoints_in_copies(&self, job: &Job) -> Option<MergeCheckpoints> {
        let training = self.tables().trainings.get(&job.id)?;
        if training.last_with_checkpoints().is_none() && !training.must_search() {
            return None;
        }

        let others = training.others().iter().map(|other| (&other.settings, &other.kept));
        let mut checkpoints = MergeCheckpoints::default();
        for (settings, kept) in others.chain([(&training.settings, &training.kept)]) {
            let Some(folder) = job.path_in_copies(&settings.folder) else { continue };
            checkpoints.folders.push(folder.to_owned());
            if settings.replicate && training.must_search() {
                checkpoints.kept.push(folder.to_owned());
            } else if settings.replicate {
                checkpoints.kept.extend(kept.iter().map(|kept| format!("{folder}/{}", kept.id)));
            }
        }
        Some(checkpoints)
    }

    /// Returns the names of the nodes outside a gang whose checkpoints it needs.
    fn nodes_to_hand_over(&self, job: &Job, gang: &BTreeSet<NodeId>) -> Vec<String> {
        let policy = Policy::default();
        let draft = Draft::new(self, &policy, Timestamp::default());
        let needed = LocalCheckpoints::of(&draft, job.id).map(|found| found.needed_besides(gang));

        let mut names = Vec::new();
        for id in needed.into_iter().flatten().map(|id| self.node_with_files(job, id)) {
            if !gang.contains(&id)
                && let Some(node) = self.node(id)
            {
                names.push(node.name.to_string());
            }
        }
        names
    }

    /// Returns the reachable nodes outside a gang that may have files of its job.
    fn peers_outside(&self, job: &Job, gang: &BTreeSet<NodeId>) -> Vec<MergePeer> {
        let mut candidates: BTreeSet<NodeId> = match self.holders_of_outputs(job.id) {
            // A job from a backup may have run on other nodes since.
            Some(holders) if holders.is_complete && job.id.0 >= self.epoch() => {
                holders.nodes.iter().map(|holder| holder.node).collect()
            }
            _ => self.tables().nodes.iter().map(|(id, _)| *id).collect(),
        };
        candidates.retain(|id| !gang.contains(id));

        let nodes = candidates.into_iter().filter_map(|id| self.node(id));
        nodes.filter(|node| node.answers_agents()).map(peer).collect()
    }
}

impl Node {
    /// Whether other agents can be relied on to fetch its files. On loopback, a cluster may run
    /// without TLS, and its agents then serve none.
    pub(crate) fn serves_files(&self) -> bool {
        let address = self.peer_address.parse::<SocketAddr>();
        !self.peer_address.is_empty() && !address.is_ok_and(|address| address.ip().is_loopback())
    }

    /// Whether other agents can reach its agent, as far as the coordinator knows.
    pub(crate) fn answers_agents(&self) -> bool {
        !matches!(self.phase, NodePhase::Unreachable { .. }) && !self.peer_address.is_empty()
    }
}

/// Whether all replicas of the job are prepared together, which a merge relies on.
pub(crate) fn restarts_as_gang(job: &Job, replica: &Replica) -> bool {
    replica.index.is_none() && !job.gang.is_service() && !takes_turns(job)
}

/// Returns why the nodes of a gang cannot merge their copies.
pub(crate) fn obstacle(nodes: &[&Node], has_survivors: bool) -> Option<String> {
    if nodes.len() == 1 {
        return None;
    }
    if let Some(node) = nodes.iter().find(|node| node.peer_address.is_empty()) {
        return Some(format!("node {} has no address for other agents", node.name));
    }
    has_survivors.then(|| "some of its processes have survived the restart".to_owned())
}

pub(crate) fn peer(node: &Node) -> MergePeer {
    MergePeer { node: node.name.to_string(), address: node.peer_address.clone() }
}
