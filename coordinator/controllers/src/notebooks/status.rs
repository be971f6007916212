//! Computes the status of a notebook.

use muster_kinds::notebooks::{ConditionType, NotebookPhase, NotebookPod, NotebookStatus};
use muster_kinds::{Condition, rfc3339};
use muster_model::{ObjectKey, Severity};
use muster_state::{Notice, ServiceHealth};
use serde_json::json;

use super::CLAIM_RESOURCE;
use crate::controller::View;
use crate::replica_set::SetStatus;

/// Returns the status that follows `before`.
pub(super) fn next(
    before: &NotebookStatus,
    view: &View<'_>,
    replicas: &SetStatus,
    is_stopped: bool,
    pod: &NotebookPod,
) -> NotebookStatus {
    let (phase, message) = if !is_stopped {
        describe(view, replicas, pod)
    } else if replicas.stopping > 0 {
        (NotebookPhase::Stopping, "The notebook is stopping.".into())
    } else {
        (NotebookPhase::Stopped, "The notebook is stopped.".into())
    };

    let now = rfc3339(view.now);
    let is_ready = phase == NotebookPhase::Ready;
    let was_ready = before.phase == NotebookPhase::Ready;
    let condition = |kind: ConditionType, is_true: bool| {
        let status = is_true.into();
        let same = before.conditions.iter().find(|old| old.kind == kind && old.status == status);
        Condition {
            reason: if is_true { String::new() } else { format!("{phase:?}") },
            message: if is_true { String::new() } else { message.clone() },
            last_transition_time: same.map_or(&now, |old| &old.last_transition_time).clone(),
            ..Condition::new(kind, status)
        }
    };

    let is_scheduled = phase != NotebookPhase::Waiting;
    let conditions = vec![
        condition(ConditionType::Ready, is_ready),
        condition(ConditionType::ContainersReady, is_ready),
        condition(ConditionType::Initialized, is_scheduled),
        condition(ConditionType::PodScheduled, is_scheduled),
    ];

    let container_state = match phase {
        NotebookPhase::Ready if was_ready => before.container_state.clone(),
        NotebookPhase::Ready => json!({"running": {"startedAt": now}}),
        NotebookPhase::Starting => {
            json!({"waiting": {"reason": "ContainerCreating", "message": message}})
        }
        NotebookPhase::Failing => {
            json!({"waiting": {"reason": "CrashLoopBackOff", "message": message}})
        }
        NotebookPhase::Waiting | NotebookPhase::Stopping | NotebookPhase::Stopped => json!({}),
    };

    // The time in which the notebook could not be used does not count as idle.
    let activity = |kept: &Option<String>| match (is_ready, was_ready) {
        (true, true) => kept.clone(),
        (true, false) => Some(now.clone()),
        (false, _) => None,
    };

    NotebookStatus {
        conditions: if is_stopped { Vec::new() } else { conditions },
        ready_replicas: u32::from(is_ready),
        container_state,
        phase,
        node: None,
        last_activity: activity(&before.last_activity),
        last_activity_check: activity(&before.last_activity_check),
        message,
    }
}

/// Returns the event for a change of phase.
pub(super) fn event(before: &NotebookStatus, after: &NotebookStatus) -> Option<Notice> {
    let (severity, reason) = match after.phase {
        _ if after.phase == before.phase => return None,
        NotebookPhase::Waiting | NotebookPhase::Starting | NotebookPhase::Stopping => return None,
        NotebookPhase::Ready => (Severity::Normal, "Started"),
        NotebookPhase::Failing => (Severity::Warning, "BackOff"),
        NotebookPhase::Stopped => (Severity::Normal, "Stopped"),
    };
    let message = if after.message.is_empty() { "The notebook is ready." } else { &after.message };
    Some(Notice { severity, reason: reason.into(), message: message.into() })
}

/// Returns the phase of a notebook that should run, and why it is not ready.
fn describe(view: &View<'_>, replicas: &SetStatus, pod: &NotebookPod) -> (NotebookPhase, String) {
    if replicas.ready > 0 {
        return (NotebookPhase::Ready, String::new());
    }
    describe_unready(view, replicas, "The server", Some(pod))
}

/// Returns the phase of a server that is not ready, and why. Messages call it `server`.
pub(crate) fn describe_unready(
    view: &View<'_>,
    replicas: &SetStatus,
    server: &str,
    pod: Option<&NotebookPod>,
) -> (NotebookPhase, String) {
    if let Some(problem) =
        replicas.invalid.clone().or_else(|| view.refused.map(ToString::to_string))
    {
        return (NotebookPhase::Waiting, format!("The pod cannot be created: {problem}"));
    }
    if let Some(failure) = &replicas.failure {
        let mut message =
            format!("{server} has failed to start: {}.", failure.cause.trim_end_matches('.'));
        message.extend(pod.and_then(|pod| pod.requirement.as_ref()).map(|text| format!(" {text}")));
        message.extend(failure.log.iter().map(|log| format!("\nIts last lines:\n{log}")));
        return (NotebookPhase::Failing, message);
    }
    let replica = replicas.jobs.first().and_then(|job| view.state.service_replica(*job));
    let waiting =
        replicas.waiting.clone().unwrap_or_else(|| "The previous server is stopping.".into());
    match replica.map(|replica| replica.health) {
        Some(ServiceHealth::Starting) => (NotebookPhase::Starting, waiting),
        _ => (
            NotebookPhase::Waiting,
            pod.and_then(|pod| missing_claim(view, pod)).unwrap_or(waiting),
        ),
    }
}

fn missing_claim(view: &View<'_>, pod: &NotebookPod) -> Option<String> {
    let volumes = pod.template["spec"]["volumes"].as_array()?.iter();
    let mut claims =
        volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
    let missing = claims.find(|name| {
        let namespace = view.key.namespace.clone();
        let key = ObjectKey { resource: CLAIM_RESOURCE.into(), namespace, name: (*name).into() };
        Some(*name) != pod.implicit_claim.as_deref()
            && view.state.tables().objects.get(&key).is_none()
    })?;
    Some(format!(
        "PersistentVolumeClaim {missing} does not exist; create it, or remove its volume from the \
         notebook."
    ))
}
