//! A gang's placement: whether it can be used again, and giving it up.

use muster_model::annotations::SPARE;
use muster_model::{
    Fence, GangPhase, GangSpec, JobId, JobPhase, NodeId, NodeRules, Rank, ReplicaId, RoleSpec,
    TaintEffect, Tolerated, Toleration,
};

use super::settle::settle;
use super::{set_gang_phase, set_job_phase};
use crate::draft::Draft;
use crate::level::Feature;
use crate::narrate;
use crate::record::{Job, Replica, RoleTally, replica_id};

/// The rules of a role whose gang has a place already.
pub(super) fn rules_with_spares(role: &RoleSpec) -> NodeRules {
    let mut rules = role.pod.node_rules();
    for effect in [TaintEffect::NoSchedule, TaintEffect::PreferNoSchedule].map(Some) {
        let key = Some(SPARE.to_owned());
        rules.tolerations.push(Toleration { key, value: Tolerated::Any, effect, lasts: None });
    }
    rules
}

/// Whether a replica may start again where it is: its node is there and reachable, and no operator keeps it off. Labels may
/// have changed since: like Kubernetes, only a new placement looks at them.
pub(super) fn may_stay(draft: &Draft<'_>, id: ReplicaId) -> bool {
    draft.replica(id).is_some_and(|replica| {
        let tolerations =
            rules_with_spares(draft.the_job(id.job).gang.role(replica.role)).tolerations;
        let rules = NodeRules { tolerations, ..NodeRules::default() };
        draft.node(replica.node).is_some_and(|node| node.obstacle(&rules).is_none())
    })
}

/// Whether all replicas that have to run again may do so where they are.
pub(super) fn is_usable(draft: &Draft<'_>, job: JobId) -> bool {
    let is_done = |id| draft.replica(id).is_some_and(|one| keeps(&draft.the_job(job).gang, one));
    draft.replica_ids(job).into_iter().all(|id| is_done(id) || may_stay(draft, id))
}

/// Begins a placement, for a gang of this size. Its first generation replaces the fence that is answered.
pub(crate) fn next_attempt(draft: &mut Draft<'_>, job: JobId, spec: GangSpec) -> Fence {
    let mut gang = draft.the_gang(job).clone();
    gang.attempt = gang.attempt.next();
    let asks = |role: &RoleSpec| role.pod.options().preflight();
    gang.unchecked = spec.roles.iter().any(asks) && draft.supports_or_warn(job, Feature::Preflight);
    let fence = gang.fence();
    draft.set_gang(job, Some(gang));
    if spec.size() != draft.the_job(job).gang.size() {
        let resized = Job { gang: spec, ..draft.the_job(job).clone() };
        draft.set_job(job, Some(resized));
    }
    fence
}

/// Gives the ranks these nodes. Those that move or go have ended.
pub(super) fn move_to(draft: &mut Draft<'_>, job: JobId, nodes: &[NodeId]) {
    let node_of = |draft: &Draft<'_>, id| draft.replica(id).map(|one| one.node);
    let old = draft.replica_ids(job);
    if old.iter().filter_map(|id| node_of(draft, *id)).eq(nodes.iter().copied()) {
        return;
    }
    old.into_iter().skip(nodes.len()).for_each(|id| draft.set_replica(id, None));
    let spec = draft.the_job(job).gang.resized(nodes.len() as u32);
    let fence = next_attempt(draft, job, spec.clone());
    for ((rank, role, _), node) in spec.ranks().zip(nodes) {
        let id = replica_id(job, rank);
        if node_of(draft, id) != Some(*node) {
            draft.set_replica(id, Some(Replica::assigned(role, *node, fence)));
        }
    }
    narrate::placed(draft, job, nodes);
}

/// Whether a replica has done its part for good: where replicas do not need each other, a restart is none for it.
pub(crate) fn keeps(spec: &GangSpec, replica: &Replica) -> bool {
    spec.at_a_time.is_some() && replica.phase.is_success()
}

/// One replica has succeeded: the next one that has not run yet gets its place, if the gang runs only some at a time.
pub(super) fn pass_on(draft: &mut Draft<'_>, id: ReplicaId) {
    let spec = &draft.the_job(id.job).gang;
    let mut gang = draft.the_gang(id.job).clone();
    let Some(old) = draft.replica(id).cloned() else { return };
    if !keeps(spec, &old) || gang.phase != GangPhase::Running {
        return;
    }
    // Ranks run in their order, so that those before it have records.
    let rank = Rank(gang.tally.iter().map(RoleTally::total).sum());
    let follows = rank.0 < spec.size() && may_stay(draft, id);
    draft.set_replica(id, Some(Replica { holds: false, ..old.clone() }));
    if follows {
        gang.tally[old.role.0].assigned += 1;
        let fence = gang.fence();
        draft.set_gang(id.job, Some(gang));
        let next = Replica::assigned(old.role, old.node, fence);
        draft.set_replica(ReplicaId { rank, ..id }, Some(next));
    }
}

/// Frees what the replicas that have ended still hold. Called when the gang will not start
/// again on this placement.
pub(super) fn free_exited(draft: &mut Draft<'_>, job: JobId) {
    for id in draft.replica_ids(job) {
        if let Some(replica) = draft.replica(id).filter(|r| r.holds && r.phase.is_exited()) {
            let freed = Replica { holds: false, ..replica.clone() };
            draft.set_replica(id, Some(freed));
        }
    }
}

/// Forgets the replicas of a gang whose ranks have all stopped.
pub(super) fn forget_replicas(draft: &mut Draft<'_>, job: JobId) {
    for id in draft.replica_ids(job) {
        let spec = &draft.the_job(job).gang;
        if draft.replica(id).is_some_and(|replica| !keeps(spec, replica)) {
            draft.set_replica(id, None);
        }
    }
}

/// Gives a stopped gang's placement up for another one.
pub(super) fn give_up(draft: &mut Draft<'_>, job: JobId) {
    forget_replicas(draft, job);
    set_gang_phase(draft, job, GangPhase::Waiting);
    set_job_phase(draft, job, JobPhase::Queued);
    settle(draft, job);
}
