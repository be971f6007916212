//! Tells the nodes of a gang how to merge what it has written in their directories of a claim
//! (ADR 73).

use std::collections::BTreeSet;

use muster_model::data::ClaimMerge;
use muster_model::{
    GangSpec, MergeOrder, MergePeer, MergeTask, NodeId, Rank, VolumeMount, VolumeSource,
};

use super::{DataRole, Place};
use crate::folder_copies::{obstacle, peer, restarts_as_gang};
use crate::record::{Job, Node, Replica, replica_id};
use crate::state::State;

impl State {
    /// Returns what a replica's node does with its directory of a claim, or `None` if the job's
    /// ranks cannot get different files from it, or are meant to.
    pub(super) fn claim_merge(
        &self,
        job: &Job,
        replica: &Replica,
        claim: &str,
    ) -> Option<ClaimMerge> {
        let own = self.node(replica.node)?;
        let paths = writable_paths(&job.gang, claim);
        if paths.is_empty() || !restarts_as_gang(job, replica) || self.tables().nodes.len() == 1 {
            return None;
        }

        let mounts_claim = |role| job.gang.role(role).pod.claims().contains_key(claim);
        let ranks = replica_id(job.id, Rank(0))..=replica_id(job.id, Rank(u32::MAX));
        let mut ids = BTreeSet::new();
        let mut nodes: Vec<&Node> = Vec::new();
        let mut users = 0;
        let mut has_survivors = false;
        for (_, member) in self.tables().replicas.range(ranks) {
            has_survivors |= member.adopted_fence.is_some();
            if mounts_claim(member.role) {
                users += 1;
                if ids.insert(member.node) {
                    nodes.push(self.node(member.node)?);
                }
            }
        }
        let sharing = ids.iter().filter(|id| self.shares_claims(**id)).count();
        if sharing == ids.len() || (users == 1 && job.gang.elastic.is_none()) {
            return None;
        }

        let first = *nodes.first()?;
        let earlier = self.earlier_starts(job);
        let obstacle = obstacle(&nodes, has_survivors).or_else(|| {
            (sharing > 0).then(|| "only some of them have their claims on shared storage".into())
        });
        let further = nodes[1..].iter().filter(|node| !node.peer_address.is_empty());
        let members: Vec<MergePeer> = further.copied().map(peer).collect();
        // The module copies its checkpoints between the nodes, and a merge would damage them.
        let task = if self.checkpoints_in_copies(job).is_some() {
            MergeTask::Record
        } else if earlier.is_none() {
            // There is nothing to merge yet, but other nodes need the files of earlier jobs.
            let is_extra = |id: NodeId| {
                let key = self.claim_key_on(job.key.namespace.as_str(), claim, id);
                self.tables().data.get(&key).is_some_and(|copy| copy.role == DataRole::Extra)
            };
            if obstacle.is_none() && first.name != own.name && is_extra(replica.node) {
                MergeTask::Receive(peer(first))
            } else {
                MergeTask::Record
            }
        } else if let Some(reason) = obstacle {
            MergeTask::Warn { reason, is_required: !has_survivors }
        } else if first.name == own.name {
            let others =
                if has_survivors { Vec::new() } else { self.holders_outside(job, claim, &ids) };
            MergeTask::Collect { members: members.clone(), others }
        } else {
            MergeTask::Receive(peer(first))
        };

        let nodes = nodes.iter().map(|node| node.name.to_string()).collect();
        let order = MergeOrder { nodes, task, checkpoints: None };
        let first_start = earlier.map(|earlier| earlier.first);
        Some(ClaimMerge { order, paths, is_required: true, members, first_start })
    }

    /// Returns the reachable nodes outside a gang that have a directory of a claim.
    fn holders_outside(&self, job: &Job, claim: &str, gang: &BTreeSet<NodeId>) -> Vec<MergePeer> {
        let mut peers = Vec::new();
        for (key, _) in self.copies_of_claim(job.key.namespace.as_str(), claim) {
            if let Place::Node(id) = key.place
                && !gang.contains(&id)
                && let Some(node) = self.node(id)
                && node.answers_agents()
            {
                peers.push(peer(node));
            }
        }
        peers
    }
}

/// Returns the paths of a claim that a gang mounts for writing.
fn writable_paths(spec: &GangSpec, claim: &str) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for pod in spec.roles.iter().map(|role| &role.pod) {
        let is_writable = |mount: &&VolumeMount| {
            let volume = pod.volumes.iter().find(|volume| volume.name == mount.volume);
            !mount.read_only
                && !pod.options().is_copy_on_write(&mount.volume)
                && matches!(
                    volume.map(|volume| &volume.source),
                    Some(VolumeSource::Claim { name, read_only: false, .. }) if name == claim
                )
        };
        let containers = pod.init_containers.iter().chain(&pod.containers);
        let mounts = containers.flat_map(|container| &container.mounts);
        paths.extend(mounts.filter(is_writable).map(fixed_part));
    }
    paths
}

/// Returns the part of a mount's `subPath` that is the same for all replicas.
fn fixed_part(mount: &VolumeMount) -> String {
    let names = mount.sub_path.split('/').filter(|name| !matches!(*name, "" | "."));
    let fixed: Vec<&str> = names.take_while(|name| !mount.expands || !name.contains('$')).collect();
    fixed.join("/")
}
