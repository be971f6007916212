//! Builds the scheduler's view of the state.

use muster_model::{GangView, NodeId, NodeView, ReplicaId, RoleIndex, RoleView, View};

use crate::contents::{KeyCache, missing_refs};
use crate::state::State;

impl State {
    /// A snapshot of nodes and waiting gangs.
    #[must_use]
    pub fn view(&self) -> View {
        let nodes = self.tables().nodes.iter().map(|(id, node)| NodeView {
            id: *id,
            name: node.name.clone(),
            labels: node.all_labels(),
            capacity: node.capacity.clone(),
            free: node.capacity.saturating_sub(&self.reserved(*id)),
            replicas: self.reserved_replica_count(*id),
            usable: node.phase.is_ready(),
            cordoned: node.cordoned.is_some(),
            taints: node.taints.iter().map(|node_taint| node_taint.taint.clone()).collect(),
        });
        let mut key_cache = KeyCache::new();
        let waiting = self.indexes().waiting.iter().filter_map(|id| {
            let (job, gang) = (self.job(*id)?, self.gang(*id)?);
            // The only replicas of a waiting gang are those that have succeeded and need not run
            // again.
            let succeeded = match job.gang.parallelism {
                Some(_) => self.replicas_of(*id).count() as u32,
                None => 0,
            };
            let roles = job.gang.roles.iter().enumerate().map(|(index, role)| RoleView {
                name: role.name.clone(),
                replicas: match job.gang.elastic_of(RoleIndex(index)) {
                    Some(elastic) => elastic.min,
                    None => role.replicas.min(job.gang.places(succeeded)),
                },
                request: role.pod.request(),
                rules: self.placement_rules(*id, role),
                spread: role.pod.options().spread(),
            });
            Some(GangView {
                job: *id,
                attempt: gang.attempt,
                since: gang.since,
                roles: roles.collect(),
                optional: job
                    .gang
                    .elastic
                    .as_ref()
                    .map_or(0, |elastic| elastic.desired - elastic.min),
                missing_refs: missing_refs(
                    job,
                    |key| self.tables().objects.get(key),
                    &mut key_cache,
                ),
            })
        });
        View { nodes: nodes.collect(), waiting: waiting.collect() }
    }

    fn reserved_replica_count(&self, node: NodeId) -> u32 {
        let holds_resources =
            |id: &ReplicaId| self.replica(*id).is_some_and(|replica| replica.holds_resources);
        self.replicas_on(node).filter(holds_resources).count() as u32
    }

    /// Whether any gang waits for a placement.
    #[must_use]
    pub fn has_waiting(&self) -> bool {
        !self.indexes().waiting.is_empty()
    }
}
