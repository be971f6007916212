//! The scheduler's input: a snapshot of nodes and waiting gangs.

use std::collections::{BTreeMap, BTreeSet};

use crate::content::MissingRef;
use crate::gang::RoleName;
use crate::ids::{Attempt, JobId, NodeId};
use crate::names::NodeName;
use crate::node_rules::{NodeFacts, NodeRules, Obstacle};
use crate::resources::Resources;
use crate::taint::Taint;
use crate::time::Timestamp;

/// The scheduler's input.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct View {
    /// All nodes, ordered by id.
    pub nodes: Vec<NodeView>,
    /// All gangs that wait for a placement, ordered by job id.
    pub waiting: Vec<GangView>,
}

impl View {
    /// Marks all nodes except `nodes` as unusable.
    pub fn retain_usable(&mut self, nodes: &BTreeSet<NodeId>) {
        for node in &mut self.nodes {
            node.usable &= nodes.contains(&node.id);
        }
    }
}

/// A node as the scheduler sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView {
    pub id: NodeId,
    pub name: NodeName,
    pub labels: BTreeMap<String, String>,
    /// Its total resources.
    pub capacity: Resources,
    /// Resources that are not reserved.
    pub free: Resources,
    /// How many replicas are reserved on it.
    pub replicas: u32,
    /// Whether its agent is reachable.
    pub usable: bool,
    /// Whether it is cordoned.
    pub cordoned: bool,
    pub taints: Vec<Taint>,
}

/// A gang that waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GangView {
    pub job: JobId,
    /// The previous attempt; if it has changed, a placement is refused.
    pub attempt: Attempt,
    /// When it started to wait.
    pub since: Timestamp,
    /// Its roles, in rank order.
    pub roles: Vec<RoleView>,
    /// How many more replicas of its last role it takes if there is room.
    pub optional: u32,
    /// The unresolved references that prevent the gang from being placed.
    pub missing_refs: Vec<MissingRef>,
}

/// The replicas of one role of a waiting gang.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleView {
    /// The role's name.
    pub name: RoleName,
    /// How many there are.
    pub replicas: u32,
    /// The resources of each.
    pub request: Resources,
    /// Its scheduling constraints.
    pub rules: NodeRules,
    /// Whether its replicas share a node only if there is no other.
    pub spread: bool,
}

/// A node for every rank of a gang.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    pub job: JobId,
    /// As in [`GangView::attempt`].
    pub attempt: Attempt,
    /// The node of each rank, in rank order.
    pub nodes: Vec<NodeId>,
}

impl NodeView {
    /// Why no gang can use the node now.
    #[must_use]
    pub fn closed(&self) -> Option<Obstacle> {
        match (self.usable, self.cordoned) {
            (false, _) => Some(Obstacle::Unreachable),
            (true, true) => Some(Obstacle::Cordoned),
            (true, false) => None,
        }
    }

    /// The properties that scheduling constraints refer to.
    #[must_use]
    pub fn facts(&self) -> NodeFacts<'_> {
        NodeFacts { name: &self.name, labels: &self.labels, taints: &self.taints }
    }
}
