//! Matches failed ranks with the faults of their nodes. A restart for a fault does not count as a
//! failure of the job.

use muster_model::{
    AfterStop, ConditionType, Exit, GangPhase, JobId, JobPhase, NodeFaultKind, ReplicaId,
    RestartPolicy, Severity, seeded_bug,
};

use super::{array, generation, moves, repair, restart, set_condition, set_job_phase, stop};
use crate::draft::Draft;
use crate::health::{ActiveFault, GangHealth, MatchedFault};
use crate::messages;
use crate::record::Failure;

/// Limit for the consecutive restarts that do not count. A program can cause some faults itself,
/// and must not break one card after the other.
const MAX_FAULT_RESTARTS: u32 = 5;

pub(crate) fn edit_health(draft: &mut Draft<'_>, job: JobId, edit: impl FnOnce(&mut GangHealth)) {
    let mut gang = draft.expect_gang(job).clone();
    edit(&mut gang.health);
    draft.set_gang(job, Some(gang));
}

/// Looks for a fault that explains an exit, before the exit is applied. `gpu_fault` is the one that
/// the agent has found in the replica's own GPUs.
pub(crate) fn match_exit(
    draft: &mut Draft<'_>,
    id: ReplicaId,
    exit: &mut Exit,
    gpu_fault: Option<&str>,
) {
    let gang = draft.expect_gang(id.job);
    let may_fail = matches!(
        gang.phase,
        GangPhase::Preparing
            | GangPhase::Running
            | GangPhase::Stopping { next: AfterStop::EvaluateFailure }
    );
    let has_succeeded = exit.status.is_success() && !exit.after_stop;
    if !may_fail || has_succeeded {
        return;
    }
    if seeded_bug("blame_jobs_for_faults") {
        return;
    }

    let Some(replica) = draft.replica(id) else { return };
    let Some(node) = draft.node(replica.node) else { return };
    let node_fault = node.faults.iter().find(|active| affects(draft, id, active));
    let message = gpu_fault.or(node_fault.map(|active| active.fault.message.as_str()));
    let Some(message) = message else { return };
    let fault = MatchedFault { node: node.name.clone(), message: message.to_owned() };

    if replica.index.is_some() {
        return requeue_index(draft, id, exit, &fault);
    }
    if gang.health.fault.is_some() {
        return;
    }

    // A dead port, unlike the other faults, does not keep the gang away by itself.
    let has_dead_port = node_fault.is_some_and(|active| active.fault.kind == NodeFaultKind::Port);
    let is_stable = restart::was_stable(draft, id.job);
    edit_health(draft, id.job, |health| {
        health.fault = Some(fault);
        if is_stable {
            health.fault_streak = 0;
        }
    });
    if has_dead_port {
        moves::leave_node_of(draft, id);
    }
}

/// Whether a fault of a replica's node can have ended the replica.
fn affects(draft: &Draft<'_>, id: ReplicaId, active: &ActiveFault) -> bool {
    let Some(replica) = draft.replica(id) else { return false };
    let started = match &replica.index {
        Some(run) => Some(run.since),
        None => draft.expect_gang(id.job).opened,
    };
    let is_new = started.is_some_and(|started| active.since >= started);

    match active.fault.kind {
        // The node no longer has the GPUs that were promised.
        NodeFaultKind::Gpu | NodeFaultKind::Driver | NodeFaultKind::Cuda => {
            let role = draft.expect_job(id.job).gang.role(replica.role);
            role.uses_gpus() && repair::is_overcommitted(draft, replica.node, role)
        }
        NodeFaultKind::Port => {
            let is_remote = |peer| draft.replica(peer).is_some_and(|r| r.node != replica.node);
            is_new
                && replica.index.is_none()
                && draft.replica_ids(id.job).into_iter().any(is_remote)
        }
        NodeFaultKind::HealthCheck => is_new,
    }
}

/// Treats an index of an array as if it had been evicted before it failed.
fn requeue_index(draft: &mut Draft<'_>, id: ReplicaId, exit: &mut Exit, fault: &MatchedFault) {
    // The indexes share one count, which no stable run resets.
    let limit = MAX_FAULT_RESTARTS.saturating_mul(draft.expect_job(id.job).gang.size());
    if draft.expect_gang(id.job).health.fault_streak >= limit {
        return;
    }
    edit_health(draft, id.job, |health| health.fault_streak += 1);
    array::evict(draft, &[id], &messages::node_fault(fault), None);
    exit.after_stop = true;
}

/// Whether a fault explains the failure of the current generation, so that it does not count.
pub(super) fn excuses_failure(draft: &Draft<'_>, job: JobId) -> bool {
    let gang = draft.expect_gang(job);
    let spec = &draft.expect_job(job).gang;
    let blamed = gang.failure.as_ref().and_then(|failure| spec.place(failure.rank));
    let may_restart =
        blamed.is_some_and(|(role, _)| spec.role(role).restart != RestartPolicy::Never);
    may_restart && gang.health.fault.is_some() && gang.health.fault_streak < MAX_FAULT_RESTARTS
}

/// Restarts a stopped gang for which [`excuses_failure`] holds.
pub(super) fn restart(draft: &mut Draft<'_>, job: JobId, failure: &Failure) {
    edit_health(draft, job, |health| health.fault_streak += 1);
    let message = format!(
        "{}. The gang starts again on healthy hardware; this does not count as a failure.",
        messages::describe_failure(draft, job, failure)
    );
    announce(draft, job, message);
    generation::restart_now(draft, job);
}

/// Stops a replica's gang as for a preemption, so that it saves and then restarts on other GPUs. A
/// gang that must not restart may finish instead.
pub(crate) fn vacate(draft: &mut Draft<'_>, id: ReplicaId, fault: &str) {
    let job = id.job;
    let Some(replica) = draft.replica(id) else { return };
    let Some(node) = draft.node(replica.node) else { return };
    if !matches!(draft.expect_gang(job).phase, GangPhase::Preparing | GangPhase::Running) {
        return;
    }

    let fault = MatchedFault { node: node.name.clone(), message: fault.to_owned() };
    let reason = messages::node_fault(&fault);
    if replica.index.is_some() {
        return array::evict(draft, &[id], &reason, None);
    }
    let roles = &draft.expect_job(job).gang.roles;
    if roles.iter().any(|role| role.restart == RestartPolicy::Never) {
        let message = format!("{reason}. The gang keeps running, because it must not restart.");
        return draft.event(job, Severity::Warning, "NodeFault".into(), message);
    }

    edit_health(draft, job, |health| health.is_vacating = true);
    let message = format!(
        "{reason}. The gang saves, stops and starts again on healthy hardware; this does not count \
         as a failure."
    );
    announce(draft, job, message);
    stop(draft, job, AfterStop::Resize);
}

fn announce(draft: &mut Draft<'_>, job: JobId, message: String) {
    draft.event(job, Severity::Warning, "NodeFault".into(), message.clone());
    set_job_phase(draft, job, JobPhase::Restarting);
    set_condition(draft, job, ConditionType::Restarting, true, message);
}
