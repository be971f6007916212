//! Finds the nodes on which a replica sees the files of a claim.

use std::collections::BTreeSet;

use muster_model::annotations::{PER_NODE, ValueType};
use muster_model::data::{ClaimProblem, ClaimWait};
use muster_model::{NodeFacts, NodeId, NodeRules, ObjectKey, ObjectMeta, RoleSpec, SourceKind};
use serde_json::Value;

use super::{DataKey, DataPhase, DataRecord, DataRole, Place};
use crate::record::Node;
use crate::state::State;

/// The facts about all nodes that the placement of every claim depends on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Sites {
    /// The nodes that keep their claims on shared storage.
    pub(super) sharing: BTreeSet<NodeId>,
    /// A node whose first inventory is due. It may have a claim that has no record yet.
    unlisted: Option<NodeId>,
}

impl Sites {
    pub(crate) fn of(state: &State) -> Self {
        let mut sites = Self { sharing: BTreeSet::new(), unlisted: None };
        for (id, node) in state.tables().nodes.iter() {
            if state.shares_claims(*id) {
                sites.sharing.insert(*id);
            } else if node.phase.is_ready() && state.tables().storages.get(id).is_none() {
                sites.unlisted = Some(*id);
            }
        }
        sites
    }
}

/// A claim with its copies.
#[derive(Debug)]
pub(super) struct Claim<'s> {
    state: &'s State,
    sites: &'s Sites,
    namespace: &'s str,
    name: &'s str,
}

type Recorded<'s> = (&'s DataKey, &'s DataRecord);

impl<'s> Claim<'s> {
    pub(super) fn new(
        state: &'s State,
        sites: &'s Sites,
        namespace: &'s str,
        name: &'s str,
    ) -> Self {
        Self { state, sites, namespace, name }
    }

    /// The copies that are not about to be deleted.
    pub(super) fn copies(&self) -> impl Iterator<Item = Recorded<'s>> + use<'s> {
        let copies = self.state.copies_of_claim(self.namespace, self.name);
        copies.filter(|(_, record)| record.phase != DataPhase::Discarded)
    }

    /// The existing nodes that see a copy.
    fn nodes_of(&self, key: &DataKey) -> BTreeSet<NodeId> {
        match key.place {
            Place::Node(node) if self.state.node(node).is_none() => BTreeSet::new(),
            Place::Node(node) if !self.sites.sharing.contains(&node) => [node].into(),
            _ => self.sites.sharing.clone(),
        }
    }

    /// The nodes with a copy that can take new replicas.
    pub(super) fn open_holders(&self) -> BTreeSet<NodeId> {
        let copies = self.copies().filter(|(_, record)| record.phase != DataPhase::Missing);
        let nodes = copies.flat_map(|(key, _)| self.nodes_of(key));
        nodes.filter(|id| self.state.node(*id).is_some_and(is_open)).collect()
    }

    pub(super) fn wait(&self, node: &str, problem: ClaimProblem) -> Box<ClaimWait> {
        let namespace = self.namespace.to_owned();
        Box::new(ClaimWait { namespace, claim: self.name.to_owned(), node: node.into(), problem })
    }

    /// Refuses the claim while its records are incomplete or about to change.
    pub(super) fn check_settled(&self) -> Result<(), Box<ClaimWait>> {
        let is_ready = |id: &NodeId| self.state.node(*id).is_some_and(|node| node.phase.is_ready());
        for (key, record) in self.state.copies_of_claim(self.namespace, self.name) {
            match record.phase {
                DataPhase::Moving { .. } => {
                    return Err(self.wait(&record.node, ClaimProblem::Moving));
                }
                DataPhase::Discarded if self.nodes_of(key).iter().any(is_ready) => {
                    return Err(self.wait(&record.node, ClaimProblem::Deleting));
                }
                _ => {}
            }
        }

        let has_primary = self.copies().any(|(_, record)| record.role == DataRole::Primary);
        match self.sites.unlisted.and_then(|id| self.state.node(id)) {
            Some(node) if !has_primary => {
                Err(self.wait(node.name.as_str(), ClaimProblem::NotListed))
            }
            _ => Ok(()),
        }
    }

    /// Returns the nodes on which a replica of `role` sees the claim's files, or `None` if the
    /// claim has no directory yet.
    pub(super) fn main_nodes(
        &self,
        role: &RoleSpec,
    ) -> Result<Option<BTreeSet<NodeId>>, Box<ClaimWait>> {
        let Some(best) = self.copies().map(|(_, record)| rank(record)).min() else {
            return Ok(None);
        };
        let (main, others): (Vec<Recorded<'s>>, Vec<Recorded<'s>>) =
            self.copies().partition(|(_, record)| rank(record) == best);

        let rules = role.pod.node_rules();
        let problem = match self.usable_nodes(&main, &rules) {
            Ok(nodes) => return Ok(Some(nodes)),
            Err(problem) => problem,
        };
        if problem.problem != ClaimProblem::Excluded {
            return Err(problem);
        }

        // A job that asks for another node by itself gets the copy that this node has.
        let nodes = self.usable_nodes(&others, &rules).unwrap_or_default();
        if nodes.is_empty() { Err(problem) } else { Ok(Some(nodes)) }
    }

    /// Returns the nodes on which a replica can use one of `copies`, or else the problem of the
    /// copy that is closest to being usable.
    fn usable_nodes(
        &self,
        copies: &[Recorded<'s>],
        rules: &NodeRules,
    ) -> Result<BTreeSet<NodeId>, Box<ClaimWait>> {
        let mut usable = BTreeSet::new();
        let mut problems = Vec::new();
        for (key, record) in copies {
            match self.usable_nodes_of(key, record, rules) {
                Ok(nodes) => usable.extend(nodes),
                Err(problem) => problems.push(self.wait(&record.node, problem)),
            }
        }

        match problems.into_iter().min_by_key(|wait| wait.problem == ClaimProblem::Excluded) {
            Some(problem) if usable.is_empty() => Err(problem),
            _ => Ok(usable),
        }
    }

    fn usable_nodes_of(
        &self,
        key: &DataKey,
        record: &DataRecord,
        rules: &NodeRules,
    ) -> Result<BTreeSet<NodeId>, ClaimProblem> {
        if record.phase == DataPhase::Missing {
            return Err(ClaimProblem::Missing);
        }
        let nodes = self.nodes_of(key);
        let id = match key.place {
            Place::Node(id) if !self.sites.sharing.contains(&id) => id,
            _ if nodes.is_empty() => return Err(ClaimProblem::NotMounted),
            _ => return Ok(nodes),
        };

        let node = self.state.node(id).ok_or(ClaimProblem::NodeRemoved)?;
        if !selects(rules, node) {
            Err(ClaimProblem::Excluded)
        } else if !node.phase.is_ready() {
            Err(ClaimProblem::Unreachable)
        } else if node.cordoned.is_some() {
            Err(ClaimProblem::Cordoned)
        } else {
            Ok(nodes)
        }
    }
}

impl State {
    /// Returns a test of whether the changes of `nodes` since `previous` can affect where the jobs
    /// of a claim may run. The test takes the namespace and the name of the claim.
    pub fn claims_affected_by<'s>(
        &'s self,
        previous: &State,
        nodes: &'s BTreeSet<NodeId>,
    ) -> impl Fn(&str, &str) -> bool + use<'s> {
        let sites = Sites::of(self);
        let is_same_node = |id: &NodeId| {
            previous.node(*id).zip(self.node(*id)).is_some_and(|(old, new)| old.name == new.name)
        };
        let affects_all = sites != Sites::of(previous) || !nodes.iter().all(is_same_node);
        // A claim that all nodes see limits no job.
        let affects_shared =
            sites.sharing.len() < self.tables().nodes.len() && !sites.sharing.is_disjoint(nodes);

        move |namespace, name| {
            affects_all
                || self.copies_of_claim(namespace, name).any(|(key, record)| match key.place {
                    Place::Node(node) if !sites.sharing.contains(&node) => nodes.contains(&node),
                    _ => affects_shared || record.phase == DataPhase::Discarded,
                })
        }
    }

    /// Returns a node for each copy of a claim, with its record, the main copy first. There is no
    /// node for a copy that is lost.
    pub fn holders_of_claim(
        &self,
        namespace: &str,
        name: &str,
    ) -> Vec<(Option<NodeId>, &DataRecord)> {
        let sites = Sites::of(self);
        let claim = Claim::new(self, &sites, namespace, name);
        let mut holders = Vec::new();
        for (key, record) in self.copies_of_claim(namespace, name) {
            let can_answer = |id: &NodeId| self.node(*id).is_some_and(|node| node.phase.is_ready());
            match record.phase {
                DataPhase::Discarded => {}
                DataPhase::Missing => holders.push((None, record)),
                _ => holders.push((claim.nodes_of(key).into_iter().max_by_key(can_answer), record)),
            }
        }
        holders.sort_by_key(|(_, record)| rank(record));
        holders
    }

    /// Whether a claim is meant to be a separate directory on each node.
    pub fn is_per_node(&self, namespace: &str, name: &str) -> bool {
        let object = self.tables().objects.get(&claim_object(namespace, name));
        // This is asked for each waiting job, and few claims need to be parsed.
        let Some(object) = object.filter(|object| object.json.contains(PER_NODE)) else {
            return false;
        };
        // The copies of an unreadable claim are neither merged nor replaced.
        let Ok(manifest) = object.manifest::<Value>(name) else { return true };
        let value = manifest.annotation(PER_NODE).unwrap_or_default();
        ValueType::Flag.canonical(value).is_ok_and(|value| value == "true")
    }

    /// Whether the files that the jobs of a claim would follow are missing.
    pub fn is_claim_lost(&self, namespace: &str, name: &str) -> bool {
        let copies = self.copies_of_claim(namespace, name);
        let copies: Vec<_> = copies.filter(|(_, it)| it.phase != DataPhase::Discarded).collect();
        let Some(best) = copies.iter().map(|(_, record)| rank(record)).min() else { return false };

        let mut main = copies.iter().filter(|(_, record)| rank(record) == best);
        main.all(|(key, record)| record.phase == DataPhase::Missing || self.is_on_removed_node(key))
            && !self.is_per_node(namespace, name)
    }
}

/// Jobs follow the copies with the lowest rank.
fn rank(record: &DataRecord) -> (DataRole, bool) {
    (record.role, !record.has_files())
}

/// The key of the PersistentVolumeClaim, which need not exist.
pub(crate) fn claim_object(namespace: &str, name: &str) -> ObjectKey {
    let resource = SourceKind::PersistentVolumeClaim.resource().to_owned();
    ObjectKey { resource, namespace: namespace.to_owned(), name: name.to_owned() }
}

fn is_open(node: &Node) -> bool {
    node.phase.is_ready() && node.cordoned.is_none()
}

/// Whether the selector and the affinity allow a node. Taints are left to the scheduler, because a
/// queue may add tolerations.
pub(super) fn selects(rules: &NodeRules, node: &Node) -> bool {
    let labels = node.all_labels();
    rules.obstacle(NodeFacts { name: &node.name, labels: &labels, taints: &[] }).is_none()
}
