//! Eviction: a whole gang leaves its nodes and is queued again. This does not count as a failure,
//! and neither do the exits of its ranks while they stop. A gang whose checkpoints are on its
//! nodes' own disks leaves only the nodes that it must, and is repaired.
//!
//! A gang is evicted when an operator drains one of its nodes, or by the timer for a `NoExecute`
//! taint, which fires immediately or after `tolerationSeconds`. The timer is derived from the
//! records alone: see [`due`].

use std::collections::BTreeSet;

use muster_model::{
    AfterStop, ConditionType, GangPhase, JobId, JobPhase, Millis, NodeId, NodeRules, ReplicaId,
    RoleIndex, TaintEffect, Timestamp,
};

use super::{array, placement, set_condition, set_job_phase, stop};
use crate::downloads;
use crate::draft::Draft;
use crate::messages;
use crate::record::{Gang, Node, Replica, TimerKind, admitted_rules};
use crate::training::LocalCheckpoints;

/// Returns when a `NoExecute` taint evicts a gang, if ever. `places` pairs the rules of each role
/// with the nodes that it uses.
///
/// A toleration's time counts from when the node was tainted, because a gang is never placed on a
/// node that it would have to leave. A stopping or waiting gang has no eviction time, because it
/// does not restart on that node.
pub(crate) fn due<'a>(
    gang: &Gang,
    places: impl IntoIterator<Item = (&'a NodeRules, &'a Node)>,
) -> Option<Timestamp> {
    if !matches!(gang.phase, GangPhase::Preparing | GangPhase::Running | GangPhase::Finishing) {
        return None;
    }
    let times = places.into_iter().flat_map(|(rules, node)| {
        let node_taints = node
            .taints
            .iter()
            .filter(|node_taint| node_taint.taint.effect == TaintEffect::NoExecute);
        node_taints.filter_map(|node_taint| {
            let tolerated_for = rules.toleration_period(&node_taint.taint)?;
            Some(node_taint.added.plus(tolerated_for))
        })
    });
    times.min()
}

/// Sets or cancels a gang's eviction timer.
pub(crate) fn set_eviction_timer(draft: &mut Draft<'_>, job: JobId) {
    let Some(gang) = draft.gang(job) else { return };
    let any_taint = draft.any_taint();
    let at = match gang.phase {
        GangPhase::Preparing | GangPhase::Running | GangPhase::Finishing if any_taint => {
            due_for_job(draft, job)
        }
        _ => None,
    };
    match at {
        Some(at) => draft.set_timer(job, TimerKind::Evict, at),
        None => draft.cancel_timer(job, TimerKind::Evict),
    }
}

fn due_for_job(draft: &Draft<'_>, job: JobId) -> Option<Timestamp> {
    let is_array = array::is_array(draft, job);
    let ids = if is_array { array::active_indexes(draft, job) } else { draft.replica_ids(job) };
    due_for_replicas(draft, job, &ids)
}

fn due_for_replicas(draft: &Draft<'_>, job: JobId, ids: &[ReplicaId]) -> Option<Timestamp> {
    let spec = &draft.expect_job(job).gang;
    let gang = draft.expect_gang(job);
    let mut places: BTreeSet<(RoleIndex, NodeId)> = BTreeSet::new();
    let due_for = |replica: &Replica| {
        // Replicas of one role on one node are due together, unless one has its own admission.
        if replica.admission.is_none() && !places.insert((replica.role, replica.node)) {
            return None;
        }
        let node = draft.node(replica.node).filter(|node| !node.taints.is_empty())?;
        let rules = admitted_rules(spec.role(replica.role), gang.admission_of(replica));
        due(gang, [(&rules, node)])
    };
    ids.iter().filter_map(|id| draft.replica(*id)).filter_map(due_for).min()
}

/// Updates the eviction timers of the gangs on a node whose taints have changed or that was
/// removed.
pub(crate) fn update_eviction_timers(draft: &mut Draft<'_>, node: NodeId) {
    let jobs: BTreeSet<JobId> = draft.base.replicas_on(node).map(|id| id.job).collect();
    for job in jobs {
        set_eviction_timer(draft, job);
    }
}

/// Evicts a gang, or those indexes of an array, that no longer tolerate a `NoExecute` taint.
pub(crate) fn evict_from_tainted(draft: &mut Draft<'_>, job: JobId) {
    let reason = messages::taint_not_tolerated(draft, job);
    if !array::is_array(draft, job) {
        return evict(draft, job, reason, None);
    }
    let mut ids = array::active_indexes(draft, job);
    ids.retain(|id| due_for_replicas(draft, job, &[*id]).is_some_and(|at| at <= draft.now));
    array::evict(draft, &ids, &reason, None);
}

/// Evicts a gang from its nodes. For a gang that is already stopping, this can only shorten the
/// grace period. A pending failure is still evaluated, and the gang does not restart on a node that
/// it may not use.
pub(crate) fn evict(draft: &mut Draft<'_>, job: JobId, reason: String, grace: Option<Millis>) {
    match draft.expect_gang(job).phase {
        GangPhase::Waiting | GangPhase::Released => {}
        GangPhase::Preparing | GangPhase::Running | GangPhase::Backoff { .. } => {
            let keeps_nodes = must_keep_other_nodes(draft, job);
            let next = if keeps_nodes { AfterStop::Resize } else { AfterStop::Requeue };
            let message = messages::evicted(draft, job, &reason, next);
            set_job_phase(draft, job, JobPhase::Restarting);
            set_condition(draft, job, ConditionType::Restarting, true, message);
            set_grace(draft, job, grace);
            stop(draft, job, next);
        }
        // A restart would repeat the work of the replicas that have succeeded.
        GangPhase::Finishing => {
            set_grace(draft, job, grace);
            super::succeed(draft, job, super::StopCause::Interrupted);
        }
        // The job has succeeded, so its remaining ranks only need to be stopped.
        GangPhase::Draining { .. } => {
            set_grace(draft, job, grace);
            stop(draft, job, AfterStop::Release);
        }
        GangPhase::Stopping { .. } => shorten_grace(draft, job, grace),
    }
}

/// Queues the gang or the index of a replica that could not start, without counting a restart.
pub(crate) fn evict_unstarted(draft: &mut Draft<'_>, id: ReplicaId, reason: String) {
    if draft.replica(id).is_some_and(|replica| replica.index.is_some()) {
        return array::evict(draft, &[id], &reason, None);
    }
    if draft.expect_gang(id.job).phase == GangPhase::Preparing {
        downloads::edit(draft, id.job, |downloads| downloads.spent_generations += 1);
    }
    evict(draft, id.job, reason, None);
}

/// Whether only some replicas have to move, and the nodes of the others have the checkpoints. The
/// gang could resume only there, so it must not lose them to other jobs.
fn must_keep_other_nodes(draft: &Draft<'_>, job: JobId) -> bool {
    if LocalCheckpoints::of(draft, job).is_none() {
        return false;
    }
    let ids = draft.replica_ids(job);
    let staying = ids.iter().filter(|id| placement::may_stay(draft, **id)).count();
    (1..ids.len()).contains(&staying)
}

/// Overrides the grace period of a gang that is stopping or about to stop.
pub(super) fn override_grace(draft: &mut Draft<'_>, job: JobId, grace: Option<Millis>) {
    match draft.expect_gang(job).phase {
        GangPhase::Stopping { .. } => shorten_grace(draft, job, grace),
        _ => set_grace(draft, job, grace),
    }
}

fn set_grace(draft: &mut Draft<'_>, job: JobId, grace: Option<Millis>) {
    let gang = Gang { stop_grace: grace, ..draft.expect_gang(job).clone() };
    draft.set_gang(job, Some(gang));
}

/// Shortens the grace period of a stopping gang. It is never extended.
fn shorten_grace(draft: &mut Draft<'_>, job: JobId, grace: Option<Millis>) {
    let roles = &draft.expect_job(job).gang.roles;
    let shortest = roles.iter().map(|role| role.pod.termination_grace).min().unwrap_or_default();
    let current = draft.expect_gang(job).stop_grace.unwrap_or(shortest);
    if grace.is_some_and(|grace| grace < current) {
        set_grace(draft, job, grace);
    }
}
