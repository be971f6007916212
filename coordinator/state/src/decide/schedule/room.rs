//! Checks that the nodes of a placement are usable and have room for it.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{
    Admission, GangSpec, JobId, NodeId, NodeRules, Reason, ReplicaId, Resources, RoleIndex, Slot,
    Victim,
};

use super::stale;
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::{Replica, admitted_rules};
use crate::shared_gpus::SharedGpus;

/// The reserved resources that a placement may count on, besides the free ones.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::decide) struct Reusable<'a> {
    /// A gang under repair, which reuses its own resources and may use hot spares.
    pub(in crate::decide) repaired: Option<JobId>,
    /// For a nomination, the victims by job. Replicas that are already releasing count too.
    pub(in crate::decide) victims: Option<&'a BTreeMap<JobId, Victim>>,
    /// Whether the gang returns to the nodes with its checkpoints, which may be hot spares.
    pub(in crate::decide) has_local_checkpoints: bool,
}

impl Reusable<'_> {
    /// Whether the resources of a replica are reusable.
    fn includes(&self, draft: &Draft<'_>, id: ReplicaId) -> bool {
        let is_leaving = |victims: &BTreeMap<JobId, Victim>| {
            let has_rank = |victim: &Victim| {
                victim.ranks.is_empty() || victim.ranks.binary_search(&id.rank).is_ok()
            };
            victims.get(&id.job).is_some_and(has_rank) || draft.base.is_releasing(id)
        };
        self.repaired == Some(id.job) || self.victims.is_some_and(is_leaving)
    }

    /// Returns the replicas of a node whose resources are reusable.
    fn replicas_on<'d>(&self, draft: &'d Draft<'_>, node: NodeId) -> Vec<(JobId, &'d Replica)> {
        if self.repaired.is_none() && self.victims.is_none() {
            return Vec::new();
        }
        let replicas = draft.base.replicas_on(node).filter(|id| self.includes(draft, *id));
        let replicas = replicas.filter_map(|id| Some((id.job, draft.replica(id)?)));
        replicas.filter(|(_, replica)| replica.holds_resources).collect()
    }
}

/// What a placement needs on one node.
#[derive(Default)]
struct Requested {
    roles: BTreeSet<RoleIndex>,
    resources: Resources,
    shares: SharedGpus,
}

/// Checks that every node is usable and has room for all the ranks assigned to it.
pub(in crate::decide) fn check_room(
    draft: &Draft<'_>,
    spec: &GangSpec,
    slots: &[Slot],
    admission: &Admission,
    reusable: Reusable<'_>,
) -> Result<(), Reason> {
    let requests: Vec<_> = spec.roles.iter().map(|role| role.pod.request()).collect();
    let mut rules: Vec<_> =
        spec.roles.iter().map(|role| admitted_rules(role, Some(admission))).collect();
    if reusable.repaired.is_some() || reusable.has_local_checkpoints {
        rules = rules.into_iter().map(NodeRules::tolerating_spares).collect();
    }

    let mut requested: BTreeMap<NodeId, Requested> = BTreeMap::new();
    for ((_, role, _), slot) in spec.ranks().zip(slots) {
        let share = spec.role(role).gpu_share();
        if slot.shared_gpu.is_some() != (share > 0) {
            return Err(stale("exactly the replicas with a GPU fraction need a shared GPU".into()));
        }
        let on_node = requested.entry(slot.node).or_default();
        on_node.roles.insert(role);
        on_node.resources.add(&requests[role.0]);
        on_node.shares.add(slot.shared_gpu, share);
    }

    let kept = reusable.repaired.and_then(|job| lifecycle::kept_slots(draft, job));
    let kept: BTreeSet<NodeId> =
        kept.into_iter().flatten().flatten().map(|slot| slot.node).collect();
    for (id, Requested { roles, resources: mut requested, shares }) in requested {
        let node = draft.node(id).ok_or_else(|| stale(format!("node {id} is gone")))?;
        if !kept.contains(&id)
            && let Some(obstacle) = roles.iter().find_map(|role| node.obstacle(&rules[role.0]))
        {
            return Err(stale(format!("node {} cannot be used any more: {obstacle}", node.name)));
        }

        let mut reused = Resources::new();
        let mut own = Resources::new();
        let mut shared = draft.base.shared_gpus(id);
        let shared_before = shared.devices();

        for (job, replica) in reusable.replicas_on(draft, id) {
            let role = draft.expect_job(job).gang.role(replica.role);
            let request = role.pod.request();
            reused.add(&request);
            shared.remove(replica.shared_gpu, role.gpu_share());
            if reusable.repaired == Some(job) {
                own.add(&request);
            }
        }

        let shared_by_others = shared.devices();
        shared.merge(&shares);
        if let Some(number) = shared.oversold() {
            return Err(stale(format!("shared GPU {number} of node {} is full", node.name)));
        }

        reused.add(&shared_before.saturating_sub(&shared_by_others));
        requested.add(&shared.devices().saturating_sub(&shared_by_others));
        own.add(&shared_before.saturating_sub(&shared_by_others));
        let free = node.capacity.saturating_sub(&draft.base.reserved(id).saturating_sub(&reused));

        // Survivors stay even on a node whose capacity has shrunk.
        let is_unchanged = kept.contains(&id) && own.covers(&requested);
        if !is_unchanged && !free.covers(&requested) {
            return Err(stale(format!(
                "node {} has {free} free, {requested} is needed",
                node.name
            )));
        }
    }

    Ok(())
}
