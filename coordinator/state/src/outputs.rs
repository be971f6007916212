//! Records which nodes may hold the outputs of a job. The listings and the files stay on the nodes.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use muster_model::{Generation, JobId, JobOrigin, NodeId, Rank, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::data::{DataKey, DataPhase, Place};
use crate::draft::Draft;
use crate::record::{Job, Node, NodePhase};
use crate::state::State;

/// A node on which a job has been placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputHolder {
    pub node: NodeId,
    /// The first of its ranks in `generation`.
    pub rank: Rank,
    /// The last generation that has run there, or 0 if none is known to have.
    pub generation: Generation,
}

/// The nodes that may hold the outputs of a job.
#[derive(Debug, Clone, Default)]
pub struct OutputHolders {
    /// Those of the latest generation first, in the order of their ranks. Some may have been
    /// removed from the cluster.
    pub nodes: Vec<OutputHolder>,
    /// False if the job may also have run on nodes that were not recorded.
    pub is_complete: bool,
}

impl OutputHolder {
    /// A node that may or may not have run the job.
    pub fn unknown(node: NodeId) -> Self {
        Self { node, rank: Rank(0), generation: Generation(0) }
    }
}

impl Node {
    /// Whether its agent may answer requests for data sets.
    pub fn stores_data_sets(&self) -> bool {
        !matches!(self.phase, crate::NodePhase::Unreachable { .. })
    }
}

impl Job {
    /// Whether the job runs in copies of its folder on the nodes.
    pub fn has_private_workspace(&self) -> bool {
        self.gang.roles.iter().any(|role| role.pod.options().folder().is_some())
    }

    /// Whether its nodes keep a private workspace, or what it leaves in a private `/tmp`.
    fn expects_files_on_nodes(&self) -> bool {
        let mut origins = self.gang.roles.iter().map(|role| role.pod.options().origin());
        let is_program = origins.any(|origin| origin == JobOrigin::CommandLine);
        !self.gang.is_service() && (is_program || self.has_private_workspace())
    }
}

/// Records the nodes of replicas, which are in the order of their ranks. `has_started` is whether
/// their programs start now, and not only their preparation.
pub(crate) fn record(draft: &mut Draft<'_>, job: JobId, ids: &[ReplicaId], has_started: bool) {
    if !draft.expect_job(job).expects_files_on_nodes() {
        return;
    }
    let known = &draft.expect_status(job).output_holders;
    let is_first_start =
        draft.expect_gang(job).generation <= Generation(1) && !has_earlier_indexes(draft, job);
    if known.is_empty() && !is_first_start {
        // Its earlier nodes are unknown, and a partial record would pass for a complete one.
        return;
    }

    let mut holders = known.clone();
    for id in ids {
        let Some(replica) = draft.replica(*id) else { continue };
        let generation =
            if has_started { draft.expect_gang(job).generation } else { Generation(0) };
        let new = OutputHolder { node: replica.node, rank: id.rank, generation };
        match holders.binary_search_by_key(&new.node, |holder| holder.node) {
            Ok(index) if holders[index].generation < generation => holders[index] = new,
            Ok(_) => {}
            Err(index) => holders.insert(index, new),
        }
    }

    if holders != *known {
        let mut status = draft.expect_status(job).clone();
        status.output_holders = holders;
        draft.set_status(job, Some(status));
    }
}

/// Whether an array has placed indexes before this decision. All of them are in generation 1.
fn has_earlier_indexes(draft: &Draft<'_>, job: JobId) -> bool {
    draft.expect_job(job).gang.scheduling.array.is_some() && draft.base.next_new_rank(job) > 0
}

impl State {
    /// Whether a job's nodes are known to keep files for it. Whether a manifest has left any in a
    /// private `/var/tmp` is known only from their inventories.
    pub fn has_files_on_nodes(&self, job: &Job) -> bool {
        job.expects_files_on_nodes()
            || !job.gang.is_service()
                && self.copies_of(&DataKey::outputs(job, Place::Shared)).next().is_some()
    }

    /// Returns the nodes of a job's replicas, each once, in the order of their ranks.
    pub fn nodes_by_rank(&self, id: JobId) -> Vec<NodeId> {
        let mut seen = BTreeSet::new();
        self.replicas_of(id).map(|(_, it)| it.node).filter(|node| seen.insert(*node)).collect()
    }

    /// Returns the nodes of the cluster on which a job may have left any file, or to which such a
    /// file was moved. If its nodes are not recorded, these are all that it could have run on.
    pub fn possible_holders(&self, job: &Job) -> BTreeSet<NodeId> {
        let holders = self.holders_of_outputs(job.id).unwrap_or_default();
        let mut nodes: BTreeSet<NodeId> = holders.nodes.iter().map(|holder| holder.node).collect();

        let has_all_replicas = self.replicas_of(job.id).count() == job.gang.size() as usize;
        let has_run_once = self.gang(job.id).is_some_and(|gang| gang.generation <= Generation(1));
        if !(holders.is_complete || has_run_once && has_all_replicas) {
            let ended = self.status(job.id).and_then(|status| status.completed);
            for (id, node) in self.tables().nodes.iter() {
                let was_lost_before =
                    matches!(node.phase, NodePhase::Unreachable { since } if since < job.created);
                if !was_lost_before && ended.is_none_or(|ended| node.created <= ended) {
                    nodes.insert(*id);
                }
            }
        }

        // The copies of a run in place move with its logs.
        let moved: Vec<NodeId> = nodes.iter().map(|id| self.node_with_logs(job, *id)).collect();
        nodes.extend(moved.into_iter().chain(self.node_with_list(job)));
        nodes.retain(|id| self.node(*id).is_some());
        nodes
    }

    /// Returns the nodes that may hold the outputs of a job, after any move of its data.
    pub fn holders_of_outputs(&self, id: JobId) -> Option<OutputHolders> {
        let job = self.job(id)?;
        let status = self.status(id)?;
        let latest = self.gang(id)?.generation;

        let mut nodes = status.output_holders.clone();
        // A node that has taken over the outputs of others stands for the lowest of their ranks.
        nodes.sort_by_key(|holder| holder.rank);
        if nodes.is_empty() && status.started.is_some() {
            for (replica_id, replica) in self.replicas_of(id) {
                let rank = replica_id.rank;
                nodes.push(OutputHolder { node: replica.node, rank, generation: latest });
            }
        }
        let unknown = OutputHolder::unknown;
        nodes.extend(status.constant_nodes.iter().copied().map(unknown));
        nodes.extend(self.replicas_of(id).map(|(_, replica)| unknown(replica.node)));
        for holder in &mut nodes {
            holder.node = self.node_with_files(job, holder.node);
        }

        for (key, record) in self.copies_of(&DataKey::outputs(job, Place::Shared)) {
            if let Place::Node(node) = key.place
                && record.phase != DataPhase::Discarded
            {
                // The inventory has seen files there, so a reader must not do without them.
                nodes.push(OutputHolder { generation: Generation(1), ..unknown(node) });
            }
        }

        // The sort is stable, so a record comes before what was only inferred.
        nodes.sort_by_key(|holder| (holder.node, Reverse(holder.generation)));
        nodes.dedup_by_key(|holder| holder.node);
        nodes.sort_by_key(|holder| (Reverse(holder.generation), holder.rank));

        let has_never_restarted = job.gang.scheduling.array.is_some()
            && self.replicas_of(id).all(|(_, index)| index.fence.generation <= Generation(1));
        let is_complete = !status.output_holders.is_empty()
            || !status.constant_nodes.is_empty()
            || latest == Generation(0)
            || has_never_restarted;
        Some(OutputHolders { nodes, is_complete })
    }
}
