//! Sends a gang back to the nodes on whose own disks its checkpoints are.

use muster_model::{Generation, JobId, NameRule, NodeId, NodeRules, NodeTerm, RoleSpec};
use serde::{Deserialize, Serialize};

use super::Edit;
use crate::state::State;

/// The placement that wrote the latest checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holders {
    generation: Generation,
    /// The node of each rank.
    nodes: Vec<NodeId>,
}

impl Edit<'_, '_> {
    /// Records the gang's nodes when it has committed its first checkpoint of a generation.
    pub(super) fn record_holders(&mut self) {
        let generation = self.draft.expect_gang(self.job).generation;
        let training = &mut self.training;
        if !training.settings.replicate || training.kept.is_empty() {
            training.holders = None;
        } else if training.latest().is_some_and(|latest| latest.id.generation == generation)
            && training.holders.as_ref().is_none_or(|holders| holders.generation != generation)
        {
            let replicas = self.draft.replica_ids(self.job).into_iter();
            let nodes = replicas.filter_map(|id| Some(self.draft.replica(id)?.node)).collect();
            training.holders = Some(Holders { generation, nodes });
        }
    }
}

impl State {
    /// Returns the rules for placing a role. They admit only the nodes with the job's checkpoints,
    /// as long as the whole gang can run there. The gang then waits for these nodes, because it
    /// could not resume on others.
    pub(crate) fn placement_rules(&self, job: JobId, role: &RoleSpec) -> NodeRules {
        let mut rules = role.pod.node_rules();
        if self.job(job).is_some_and(|job| self.requires_isolation(&job.key.namespace)) {
            rules.selector.insert(muster_model::ISOLATION_LABEL.into(), "true".into());
        }
        match self.usable_holders(job) {
            None => rules,
            Some(names) => {
                let term = |name| NodeTerm { labels: Vec::new(), names: vec![NameRule::Is(name)] };
                NodeRules { affinity: Some(names.into_iter().map(term).collect()), ..rules }
            }
        }
    }

    /// Returns how many replicas a waiting gang needs to find all its shards: only the next node
    /// has a copy of each.
    pub(crate) fn required_holders(&self, job: JobId) -> u32 {
        let holders = self.tables().trainings.get(&job).and_then(|found| found.holders.as_ref());
        let required = |(holders, names): (&Holders, Vec<String>)| {
            holders.nodes.len().saturating_sub(1).min(names.len()) as u32
        };
        holders.zip(self.usable_holders(job)).map_or(0, required)
    }

    fn usable_holders(&self, job: JobId) -> Option<Vec<String>> {
        // A placed gang keeps its nodes, and may add any others.
        self.gang(job).filter(|gang| !gang.phase.is_placed())?;
        let training = self.tables().trainings.get(&job).filter(|found| !found.kept.is_empty())?;
        let nodes = &training.holders.as_ref()?.nodes;
        let spec = &self.job(job)?.gang;
        let usable_name = |id: &NodeId| {
            let node = self.node(*id)?;
            let replicas = nodes.iter().filter(|other| *other == id).count() as u64;
            let suits = |role: &RoleSpec| {
                let request = role.pod.request();
                node.obstacle(&role.pod.node_rules()).is_none()
                    && request.iter().all(|(name, amount)| {
                        node.capacity.get(name) >= amount.saturating_mul(replicas)
                    })
            };
            spec.roles.iter().all(suits).then(|| node.name.to_string())
        };
        let mut names: Vec<String> = nodes.iter().filter_map(usable_name).collect();
        let is_enough = names.len() >= *spec.sizes().start() as usize;
        names.dedup();
        is_enough.then_some(names)
    }
}
