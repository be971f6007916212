//! Reuses, changes and releases a gang's placement.

use muster_model::{
    Fence, GangPhase, GangSpec, JobId, JobPhase, NodeRules, Rank, ReplicaId, RoleSpec, Slot,
};

use super::settle::settle;
use super::{array, repair, set_gang_phase, set_job_phase, steps};
use crate::draft::Draft;
use crate::messages;
use crate::record::{Job, Replica, RoleTally, replica_id};
use crate::training::LocalCheckpoints;

/// Whether a replica may restart on its current node: it still has its slot, and the node exists,
/// is reachable, has not refused its CUDA, is neither cordoned nor tainted against it, and takes
/// the jobs of its user. As in Kubernetes, other labels only matter for a new placement.
pub(super) fn may_stay(draft: &Draft<'_>, id: ReplicaId) -> bool {
    draft.replica(id).is_some_and(|replica| {
        let role = draft.expect_job(id.job).gang.role(replica.role);
        let gang = draft.expect_gang(id.job);
        let tolerations = gang.node_rules(role).tolerating_spares().tolerations;
        let is_guest = draft.base.is_guest_job(draft.expect_job(id.job));
        let rules =
            NodeRules { tolerations, cuda: gang.cuda_need(role), is_guest, ..NodeRules::default() };
        replica.holds_resources
            && draft.node(replica.node).is_some_and(|node| node.obstacle(&rules).is_none())
    })
}

/// Whether all replicas that have to run again can do so on their current nodes.
pub(super) fn is_usable(draft: &Draft<'_>, job: JobId) -> bool {
    let is_done = |id| {
        draft
            .replica(id)
            .is_some_and(|replica| stays_succeeded(&draft.expect_job(job).gang, replica))
    };
    let is_overcommitted = |id| {
        draft.replica(id).is_some_and(|replica| {
            let role = draft.expect_job(job).gang.role(replica.role);
            repair::is_overcommitted(draft, replica.node, role)
        })
    };
    let is_ready = |id| is_done(id) || may_stay(draft, id) && !is_overcommitted(id);
    draft.expect_gang(job).health.leaving.is_none()
        && draft.replica_ids(job).into_iter().all(is_ready)
}

/// Starts a new attempt with the size of `spec`. The attempt's first generation replaces the
/// returned fence.
pub(crate) fn next_attempt(draft: &mut Draft<'_>, job: JobId, spec: GangSpec) -> Fence {
    let mut gang = draft.expect_gang(job).clone();
    gang.attempt = crate::restore::unused_attempt(draft, job, gang.attempt.next());
    let wants_preflight = |role: &RoleSpec| role.pod.options().preflight();
    gang.awaits_preflight = spec.roles.iter().any(wants_preflight);
    let fence = gang.fence();
    draft.set_gang(job, Some(gang));
    if spec.size() != draft.expect_job(job).gang.size() {
        let resized = Job { gang: spec, ..draft.expect_job(job).clone() };
        draft.set_job(job, Some(resized));
    }
    fence
}

/// Assigns the ranks to `slots`. Replicas that are moved or removed must have exited.
pub(super) fn move_to(draft: &mut Draft<'_>, job: JobId, slots: &[Slot]) {
    let slot_of = |draft: &Draft<'_>, id| draft.replica(id).map(Replica::slot);
    let old = draft.replica_ids(job);
    if old.iter().filter_map(|id| slot_of(draft, *id)).eq(slots.iter().copied()) {
        return;
    }
    old.into_iter().skip(slots.len()).for_each(|id| draft.set_replica(id, None));
    let spec = draft.expect_job(job).gang.resized(slots.len() as u32);
    let fence = next_attempt(draft, job, spec.clone());
    for ((rank, role, _), slot) in spec.ranks().zip(slots) {
        let id = replica_id(job, rank);
        if slot_of(draft, id) != Some(*slot) {
            draft.set_replica(id, Some(Replica::assigned(role, *slot, fence)));
        }
    }
    messages::placed(draft, job, slots);
}

/// Whether a replica stays succeeded across restarts of its gang, which is the case with limited
/// parallelism.
pub(crate) fn stays_succeeded(spec: &GangSpec, replica: &Replica) -> bool {
    spec.parallelism.is_some() && replica.phase.is_success()
}

/// With limited parallelism, gives the slot of a succeeded replica to the next rank that has not
/// run yet.
pub(super) fn start_next_rank(draft: &mut Draft<'_>, id: ReplicaId) {
    let spec = &draft.expect_job(id.job).gang;
    let mut gang = draft.expect_gang(id.job).clone();
    let Some(old) = draft.replica(id).cloned() else { return };
    if !stays_succeeded(spec, &old) || gang.phase != GangPhase::Running {
        return;
    }
    // Ranks start in order, so the number of replicas so far is the next rank.
    let rank = Rank(gang.tally.iter().map(RoleTally::total).sum());
    let starts_next = rank.0 < spec.size() && may_stay(draft, id);
    draft.set_replica(id, Some(Replica { holds_resources: false, ..old.clone() }));
    if starts_next {
        gang.tally[old.role.0].assigned += 1;
        let fence = gang.fence();
        draft.set_gang(id.job, Some(gang));
        let next = Replica::assigned(old.role, old.slot(), fence);
        draft.set_replica(ReplicaId { rank, ..id }, Some(next));
    }
}

/// Frees the reservations of exited replicas. Called when the gang will not restart on this
/// placement.
pub(super) fn free_exited(draft: &mut Draft<'_>, job: JobId) {
    for id in draft.replica_ids(job) {
        if let Some(replica) =
            draft.replica(id).filter(|r| r.holds_resources && r.phase.is_exited())
        {
            let freed = Replica { holds_resources: false, ..replica.clone() };
            draft.set_replica(id, Some(freed));
        }
    }
}

/// Deletes the replica records of a gang whose ranks have all stopped. An array keeps them, because
/// they record how far it has come.
pub(super) fn delete_replicas(draft: &mut Draft<'_>, job: JobId) {
    if array::is_array(draft, job) {
        return;
    }
    for id in draft.replica_ids(job) {
        let spec = &draft.expect_job(job).gang;
        if draft.replica(id).is_some_and(|replica| !stays_succeeded(spec, replica)) {
            draft.set_replica(id, None);
        }
    }
}

/// Releases a stopped gang's placement and queues the gang again.
pub(super) fn requeue(draft: &mut Draft<'_>, job: JobId) {
    steps::advance_if_done(draft, job);
    delete_replicas(draft, job);
    set_gang_phase(draft, job, GangPhase::Waiting);
    set_job_phase(draft, job, JobPhase::Queued);
    let awaited = LocalCheckpoints::of(draft, job).map(|checkpoints| checkpoints.awaited());
    if let Some(nodes) = awaited.filter(|nodes| !nodes.is_empty()) {
        messages::awaits_holders(draft, job, &nodes);
    }
    settle(draft, job);
}
