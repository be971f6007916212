//! Sends a gang back to the nodes on whose own disks its checkpoints are.
//!
//! A gang is placed on all of these nodes that it may use. A node that an operator has taken away,
//! for example by a drain, hands its checkpoints over when the gang's copies of its folder are
//! merged. The gang waits for such a node only if that is impossible or has failed, and it could
//! not resume without. It never waits for a node that is lost.

use std::collections::BTreeSet;

use muster_model::copies::Durability;
use muster_model::{
    Checkpoint, GangPhase, GangSpec, Generation, JobId, NodeId, NodeName, Rank, RoleSpec,
    TrainingSettings,
};
use serde::{Deserialize, Serialize};

use super::{Edit, Training, edit};
use crate::draft::Draft;
use crate::own_checkpoints::takes_turns;
use crate::record::{Node, Survivor};

/// The latest placement that has written or fetched a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holders {
    generation: Generation,
    /// The node of each rank.
    nodes: Vec<NodeId>,
    /// The nodes that have failed to hand the checkpoints over, as they do behind a firewall.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    failed_sources: BTreeSet<NodeId>,
}

impl Training {
    /// Returns the settings and checkpoints of the job's most recent training that has any.
    pub(crate) fn last_with_checkpoints(&self) -> Option<(&TrainingSettings, &[Checkpoint])> {
        if self.kept.is_empty() {
            self.others().last().map(|other| (&other.settings, &other.kept[..]))
        } else {
            Some((&self.settings, &self.kept))
        }
    }
}

impl Edit<'_, '_> {
    /// Records the gang's nodes once it has resumed, or has committed its first checkpoint.
    pub(super) fn record_holders(&mut self) {
        let generation = self.draft.expect_gang(self.job).generation;
        let training = &mut self.training;
        if training.last_with_checkpoints().is_none_or(|(settings, _)| !settings.replicate) {
            training.holders = None;
            return;
        }

        let has_checkpoint = (training.verification.is_none() && !training.kept.is_empty())
            || training.latest().is_some_and(|latest| latest.id.generation == generation);
        let is_recorded =
            training.holders.as_ref().is_some_and(|holders| holders.generation == generation);
        if has_checkpoint && !is_recorded {
            let replicas = self.draft.replica_ids(self.job).into_iter();
            let nodes = replicas.filter_map(|id| Some(self.draft.replica(id)?.node)).collect();
            training.holders = Some(Holders { generation, nodes, failed_sources: BTreeSet::new() });
        }
    }
}

/// Stops relying on the nodes outside a gang to hand its checkpoints over, so that it waits for
/// them. Returns whether it has relied on any.
pub(crate) fn record_failed_hand_over(draft: &mut Draft<'_>, job: JobId) -> bool {
    let holders = draft.training(job).and_then(|training| training.holders.as_ref());
    let Some(mut holders) = holders.cloned() else { return false };

    let replicas = draft.replica_ids(job).into_iter();
    let gang: BTreeSet<NodeId> = replicas.filter_map(|id| Some(draft.replica(id)?.node)).collect();
    let source = |id: &NodeId| draft.base.node_with_files(draft.expect_job(job), *id);
    let sources: BTreeSet<NodeId> = holders.nodes.iter().map(source).collect();
    let failed = &sources - &gang;
    if failed.is_subset(&holders.failed_sources) {
        return false;
    }

    holders.failed_sources.extend(failed);
    edit(draft, job, |edit| edit.training.holders = Some(holders));
    true
}

/// Whether a gang can be placed on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Availability {
    Usable,
    /// The node is cordoned or tainted, or no longer suits the job. An operator can change that.
    Withheld,
    /// The node was removed, or is unreachable without having been cordoned.
    Lost,
}

/// Where the shards of the best checkpoint are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Redundancy {
    /// Each shard is only on the node that wrote it.
    None,
    /// The gang's next node has a copy of each shard.
    NextNode,
    /// The gang has resumed and saved nothing since, so each node has all shards.
    EveryNode,
}

/// The nodes that have a job's checkpoints.
pub(crate) struct LocalCheckpoints<'d> {
    draft: &'d Draft<'d>,
    job: JobId,
    /// The node of each rank.
    nodes: &'d [NodeId],
    failed_sources: &'d BTreeSet<NodeId>,
    redundancy: Redundancy,
    /// Whether the checkpoints are in the nodes' copies of the job's folder.
    is_in_copies: bool,
}

impl<'d> LocalCheckpoints<'d> {
    /// Returns `None` unless the job has checkpoints that are only on its nodes' own disks.
    pub(crate) fn of(draft: &'d Draft<'d>, job: JobId) -> Option<Self> {
        let training = draft.training(job)?;
        let holders = training.holders.as_ref()?;
        let spec = &draft.job(job)?.gang;
        if spec.step() != spec.main_step() {
            return None;
        }
        let (settings, kept) = training.last_with_checkpoints()?;
        let is_in_copies = draft.job(job)?.path_in_copies(&settings.folder).is_some();
        let mut intact = kept.iter().filter(|checkpoint| checkpoint.damage.is_none());
        let redundancy = if kept.last()?.id.generation != holders.generation {
            Redundancy::EveryNode
        } else if intact.any(|checkpoint| checkpoint.durability >= Durability::Copied) {
            Redundancy::NextNode
        } else {
            Redundancy::None
        };
        let Holders { nodes, failed_sources, .. } = holders;
        Some(Self { draft, job, nodes, failed_sources, redundancy, is_in_copies })
    }

    /// Whether a gang that keeps only these nodes would leave behind shards that it needs and can
    /// still get.
    pub(crate) fn would_be_left_behind(&self, kept: &BTreeSet<NodeId>) -> bool {
        let mut others = self.holders(Availability::Usable);
        others.extend(self.holders(Availability::Withheld));
        let reachable = kept | &self.handing_over();
        !self.can_resume_on(&reachable) && !others.is_subset(&reachable)
    }

    /// Returns the withheld nodes whose checkpoints a gang on these nodes has to be given.
    pub(crate) fn needed_besides(&self, gang: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        if self.can_resume_on(gang) {
            return BTreeSet::new();
        }
        &self.holders(Availability::Withheld) - gang
    }

    /// Returns the names of the nodes that the gang needs, and may not use at present.
    pub(crate) fn awaited(&self) -> Vec<NodeName> {
        // Checkpoints can be handed over only if some node is left to take them.
        let mut all = self.draft.base.tables().nodes.iter();
        let nodes = if all.any(|(_, node)| node.cordoned.is_none()) {
            self.awaited_nodes()
        } else {
            self.needed_besides(&BTreeSet::new())
        };
        let mut names: Vec<NodeName> =
            nodes.into_iter().filter_map(|id| Some(self.draft.node(id)?.name.clone())).collect();
        names.sort();
        names
    }

    /// Returns one element for each rank with which a waiting gang starts: the node that the rank
    /// must get, if any. Returns `None` if the gang may be placed anywhere.
    pub(crate) fn required_nodes(&self) -> Option<Vec<Option<NodeId>>> {
        let mut required = self.holders(Availability::Usable);
        required.extend(self.awaited_nodes());
        if required.is_empty() || self.draft.expect_gang(self.job).phase != GangPhase::Waiting {
            return None;
        }

        // One replica on each node is enough.
        let mut ranks: Vec<_> = self.nodes.iter().map(|node| required.take(node)).collect();

        // The gang may have become smaller, and an elastic one grows after its start.
        let spec = self.spec();
        let sizes = spec.sizes();
        let fixed_replicas: u32 = spec.roles.iter().rev().skip(1).map(|role| role.replicas).sum();
        while ranks.len() > *sizes.start() as usize
            && let Some(rank) = ranks.iter().rposition(Option::is_none)
            && rank >= fixed_replicas as usize
        {
            ranks.remove(rank);
        }
        let size = (ranks.len() as u32).clamp(*sizes.start(), *sizes.end());
        ranks.resize(size as usize, None);
        Some(ranks)
    }

    fn awaited_nodes(&self) -> BTreeSet<NodeId> {
        self.needed_besides(&(&self.holders(Availability::Usable) | &self.handing_over()))
    }

    /// Returns the withheld nodes from which the gang gets its checkpoints, wherever it is placed.
    fn handing_over(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.holders(Availability::Withheld);
        if nodes.is_empty() || !self.is_merged() {
            return BTreeSet::new();
        }

        let job = self.draft.expect_job(self.job);
        nodes.retain(|id| {
            let source = self.draft.base.node_with_files(job, *id);
            !self.failed_sources.contains(&source)
                && self.draft.node(source).is_some_and(Node::answers_agents)
        });
        nodes
    }

    /// Whether the gang's next start merges the folder with its checkpoints.
    fn is_merged(&self) -> bool {
        let ids = self.draft.replica_ids(self.job).into_iter();
        let mut replicas = ids.filter_map(|id| self.draft.replica(id));
        let mut nodes = self.draft.base.tables().nodes.iter();
        self.is_in_copies
            && !takes_turns(self.draft.expect_job(self.job))
            && replicas.all(|replica| replica.survivor == Survivor::No)
            && nodes.all(|(_, node)| node.serves_files())
    }

    /// Whether these nodes have all shards of some checkpoint.
    fn can_resume_on(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let has_copy = |rank: usize| {
            let mut following = self.nodes[rank..].iter().chain(&self.nodes[..rank]);
            let next = following.find(|node| **node != self.nodes[rank]);
            next.is_some_and(|next| nodes.contains(next))
        };
        let mut ranks = 0..self.nodes.len();
        let has_own = |rank: usize| nodes.contains(&self.nodes[rank]);
        match self.redundancy {
            Redundancy::None => ranks.all(has_own),
            Redundancy::NextNode => ranks.all(|rank| has_own(rank) || has_copy(rank)),
            Redundancy::EveryNode => ranks.any(has_own),
        }
    }

    fn holders(&self, wanted: Availability) -> BTreeSet<NodeId> {
        let spec = self.spec();
        let mut holders = BTreeSet::new();
        for (rank, node) in (0..).map(Rank).zip(self.nodes) {
            let role = match spec.place(rank) {
                Some((role, _)) => spec.role(role),
                None => spec.roles.last().expect("a gang has a role"),
            };
            if self.availability(*node, role) == wanted {
                holders.insert(*node);
            }
        }
        holders
    }

    fn availability(&self, id: NodeId, role: &RoleSpec) -> Availability {
        let Some(node) = self.draft.node(id) else { return Availability::Lost };
        if !node.phase.is_ready() && node.cordoned.is_none() {
            return Availability::Lost;
        }

        let rules = self.draft.expect_gang(self.job).node_rules(role).tolerating_spares();
        if node.obstacle(&rules).is_none() && node.capacity.covers(&role.pod.request()) {
            Availability::Usable
        } else {
            Availability::Withheld
        }
    }

    fn spec(&self) -> &GangSpec {
        &self.draft.expect_job(self.job).gang
    }
}
