//! Short summaries of jobs and their replicas, for clients that follow a job.

use muster_model::{
    ConditionType, GangPhase, JobId, JobPhase, ObjectMeta, Pending, Rank, Rendezvous, ReplicaId,
    ReplicaPhase, Wait,
};
use muster_proto::v1 as wire;
use muster_sessions::PreparationProgress;
use muster_state::{Gang, Job, JobStatus, State};

use super::array::IndexNumbers;
use crate::pending::{PendingReasons, Reader, outlook_text, wait_text};

/// Information that only the leader has and that is not part of the replicated state.
#[derive(Debug, Clone, Copy)]
pub struct LeaderView<'a> {
    /// Why each pending job is waiting.
    pub waits: &'a PendingReasons,
    /// The progress of replicas that are being prepared.
    pub details: &'a PreparationProgress,
}

/// Summarizes a job. Returns `None` if it does not exist.
pub fn job_summary(state: &State, leader: LeaderView<'_>, id: JobId) -> Option<wire::JobSummary> {
    let job = state.job(id)?;
    let status = state.status(id)?;
    let gang = state.gang(id)?;
    let roles = job.gang.roles.iter().zip(&gang.tally).map(|(role, tally)| wire::RoleSummary {
        name: role.name.to_string(),
        replicas: role.replicas,
        preparing: tally.assigned,
        ready: tally.ready,
        running: tally.running,
        succeeded: tally.succeeded,
        failed: tally.failed,
    });

    let pending = if state.is_pending(id) { leader.waits.get(id) } else { None };
    let pending = pending.as_ref();
    let admission = gang.admission.as_ref();
    let (queue, priority) = match pending {
        Some(pending) => (pending.queue.as_ref(), Some(pending.priority)),
        None => (
            admission.and_then(|admission| admission.queue.as_ref()),
            admission.map(|admission| admission.priority),
        ),
    };

    let current = if gang.phase.is_placed() { admission } else { None };
    let time_left = state.time_left(id, current.and_then(|admission| admission.time_limit));
    let of_index =
        if status.phase.is_final() { None } else { state.time_limit_per_index(id, current) };

    let reader = Reader::Namespace(&job.key.namespace);
    // Scripts read the detail, whereas the outlook is only displayed.
    let outlook = if status.phase == JobPhase::Succeeded {
        closing_message(state, job).map(|text| text.replace(char::is_control, " "))
    } else {
        pending.map(|pending| outlook_text(state, pending, reader))
    };

    Some(wire::JobSummary {
        time_limit_ms: time_left.map(|left| left.limit.0),
        deadline_ms: time_left.and_then(|left| left.deadline).map(|at| at.0),
        time_left_ms: time_left.filter(|left| left.deadline.is_none()).map(|left| left.remaining.0),
        index_time_limit_ms: of_index.map(|limit| limit.0),
        user: job.owner.as_ref().map(|_| job.user().0).unwrap_or_default(),
        queue: queue.map(ToString::to_string).unwrap_or_default(),
        priority,
        position: pending.and_then(|pending| pending.position),
        estimated_start_ms: pending.and_then(|pending| pending.estimated_start).map(|at| at.0),
        outlook: outlook.unwrap_or_default(),
        phase: status.phase.as_str().into(),
        gang_phase: gang_phase(gang.phase).into(),
        attempt: gang.attempt.0,
        has_constant_nodes: !status.constant_nodes.is_empty(),
        generation: gang.generation.0,
        restarts: status.restarts,
        roles: roles.collect(),
        detail: detail(state, leader, job, status, gang, pending),
        created_ms: job.created.0,
        started_ms: status.started.map_or(0, |at| at.0),
        completed_ms: status.completed.map_or(0, |at| at.0),
        deleting: job.deleting.is_some(),
        run_number: state.can_keep_run(job).then(|| job.run_number().0),
        last_values: Vec::new(),
        // Not every reader of a job may see them.
        findings: Vec::new(),
        exit_code: match &gang.failure {
            Some(failure) if status.phase == JobPhase::Failed => failure.status.code().into(),
            _ => 0,
        },
    })
}

/// Returns the display name of a gang phase.
pub fn gang_phase(phase: GangPhase) -> &'static str {
    phase.stage().as_str()
}

/// Returns the termination message of the replica with a job's rendezvous store. Trials and steps
/// use that message for their output.
fn closing_message<'s>(state: &'s State, job: &Job) -> Option<&'s str> {
    if job.gang.rendezvous != Rendezvous::TorchStore || job.gang.metrics.is_some() {
        return None;
    }
    match &state.replica(ReplicaId { job: job.id, rank: Rank(0) })?.phase {
        ReplicaPhase::Exited { exit, .. } => exit.message.as_deref()?.lines().next(),
        _ => None,
    }
}

fn detail(
    state: &State,
    leader: LeaderView<'_>,
    job: &Job,
    status: &JobStatus,
    gang: &Gang,
    pending: Option<&Pending>,
) -> String {
    let id = job.id;
    if job.external {
        return "managed by another controller (runPolicy.managedBy); Muster does nothing about it"
            .into();
    }

    let message_of = |kind: ConditionType| {
        let found = status.conditions.iter().find(|condition| condition.kind == kind);
        found.map(|condition| condition.message.clone()).unwrap_or_default()
    };
    if let Some(message) = unreachable_detail(state, id) {
        return message;
    }
    if job.deleting.is_some() && gang.phase == GangPhase::Released {
        return deletion_detail(job);
    }

    match (status.phase, gang.phase) {
        (JobPhase::Failed, _) => message_of(ConditionType::Failed),
        (JobPhase::Succeeded, _) => message_of(ConditionType::Succeeded),
        (JobPhase::Suspended, GangPhase::Released) => {
            format!("it does not start until `muster resume {}`", job.key.name)
        }
        (_, GangPhase::Waiting) => {
            let cause = pending.map_or(&Wait::NotTriedYet, |pending| &pending.cause);
            wait_text(state, cause, Reader::Namespace(&job.key.namespace))
        }
        // An array runs while some of its indexes wait.
        (_, GangPhase::Running) if job.gang.scheduling.array.is_some() => {
            let reader = Reader::Namespace(&job.key.namespace);
            let wait = || Some(wait_text(state, &pending?.cause, reader));
            preparation_detail(state, leader, id).or_else(wait).unwrap_or_default()
        }
        (_, GangPhase::Preparing) => preparation_detail(state, leader, id).unwrap_or_default(),
        (_, GangPhase::Finishing) => "it succeeds once these have finished".into(),
        (_, GangPhase::Stopping { .. }) => "waiting for all ranks to stop".into(),
        (_, GangPhase::Backoff { .. }) => message_of(ConditionType::Restarting),
        _ => String::new(),
    }
}

/// Explains why a stopped job has not been removed yet.
fn deletion_detail(job: &Job) -> String {
    let manifest = match job.manifest() {
        Ok(manifest) => manifest,
        Err(error) => return format!("is being deleted, but {error}"),
    };
    let names: Vec<&str> =
        manifest.finalizers().iter().filter_map(serde_json::Value::as_str).collect();
    match names.join(", ") {
        names if names.is_empty() => "is being deleted".into(),
        names => format!(
            "is being deleted: it is kept until its finalizers ({names}) are removed by the \
             controllers that added them"
        ),
    }
}

/// Explains what the gang is waiting for if the node of a live rank is unreachable.
fn unreachable_detail(state: &State, id: JobId) -> Option<String> {
    let live = state.live_replicas_of(id);
    let node =
        live.filter_map(|(_, replica)| state.node(replica.node)).find(|n| !n.phase.is_ready())?;
    let name = &node.name;
    let consequence = match node.cut_off {
        None => "so they are waited for".to_owned(),
        Some(after) => format!(
            "so the gang starts elsewhere by itself when they have surely stopped, {} s after the \
             agent last heard of a leader",
            after.0.div_ceil(1000)
        ),
    };
    Some(format!(
        "node {name} cannot be reached; ranks there may still run, {consequence}: start its agent, \
         or, if it is permanently gone, say so with `muster nodes remove {name}`"
    ))
}

fn preparation_detail(state: &State, leader: LeaderView<'_>, id: JobId) -> Option<String> {
    let mut assigned =
        state.live_replicas_of(id).filter(|(_, r)| r.phase == ReplicaPhase::Assigned);
    assigned.find_map(|(replica, record)| leader.details.get(replica, record.fence))
}

/// Summarizes each replica of a job.
pub fn replica_summaries(
    state: &State,
    leader: LeaderView<'_>,
    id: JobId,
) -> Vec<wire::ReplicaSummary> {
    let Some(job) = state.job(id) else { return Vec::new() };
    let numbers = IndexNumbers::of(job);
    let has_succeeded = state.status(id).is_some_and(|status| status.phase == JobPhase::Succeeded);
    let summary = |(replica, record): (muster_model::ReplicaId, &muster_state::Replica)| {
        let detail = match record.phase.exit() {
            Some(exit) => exit.status.to_string(),
            None => leader.details.get(replica, record.fence).unwrap_or_default(),
        };
        let phase = match record.phase.exit() {
            Some(exit) if exit.after_stop && (has_succeeded || exit.status.is_success()) => {
                "Stopped"
            }
            _ => record.phase.as_str(),
        };
        wire::ReplicaSummary {
            name: job.gang.rank_name(replica.rank),
            node: state.node(record.node).map(|node| node.name.to_string()).unwrap_or_default(),
            phase: phase.into(),
            index: numbers.as_ref().and_then(|numbers| numbers.get(replica.rank)),
            detail,
        }
    };
    state.replicas_of(id).map(summary).collect()
}
