//! The status of a notebook: upstream's fields, and a phase with a sentence that explains it.

use muster_kinds::notebooks::NotebookPod;
use muster_kinds::rfc3339;
use muster_model::{ObjectKey, Severity};
use muster_state::{Notice, ServiceHealth};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::CLAIM_RESOURCE;
use crate::controller::View;
use crate::replica_set::SetStatus;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) enum Phase {
    /// It waits for a node, for quota or for something that it refers to.
    Waiting,
    Starting,
    Ready,
    /// Its server has failed to start, and is being restarted.
    Failing,
    Stopping,
    #[default]
    Stopped,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Status {
    conditions: Vec<Condition>,
    ready_replicas: u32,
    container_state: Value,
    pub(super) phase: Phase,
    /// Why the notebook is not ready.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) message: String,
    /// The node on which it runs, or last ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last_activity: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last_activity_check: Option<String>,
}

/// A condition of the notebook's pod.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    r#type: String,
    status: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    reason: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    message: String,
    last_transition_time: String,
}

impl Status {
    /// Returns the status that follows this one.
    pub(super) fn next(
        &self,
        view: &View<'_>,
        replicas: &SetStatus,
        is_stopped: bool,
        pod: &NotebookPod,
    ) -> Self {
        let (phase, message) = if !is_stopped {
            describe(view, replicas, pod)
        } else if replicas.stopping > 0 {
            (Phase::Stopping, "The notebook is stopping.".into())
        } else {
            (Phase::Stopped, "The notebook is stopped.".into())
        };

        let now = rfc3339(view.now);
        let is_ready = phase == Phase::Ready;
        let was_ready = self.phase == Phase::Ready;
        let condition = |kind: &str, is_true: bool| {
            let status = if is_true { "True" } else { "False" };
            let same =
                self.conditions.iter().find(|old| old.r#type == kind && old.status == status);
            Condition {
                r#type: kind.into(),
                status: status.into(),
                reason: if is_true { String::new() } else { format!("{phase:?}") },
                message: if is_true { String::new() } else { message.clone() },
                last_transition_time: same.map_or(&now, |old| &old.last_transition_time).clone(),
            }
        };

        let is_scheduled = phase != Phase::Waiting;
        let conditions = vec![
            condition("Ready", is_ready),
            condition("ContainersReady", is_ready),
            condition("Initialized", is_scheduled),
            condition("PodScheduled", is_scheduled),
        ];

        let container_state = match phase {
            Phase::Ready if was_ready => self.container_state.clone(),
            Phase::Ready => json!({"running": {"startedAt": now}}),
            Phase::Starting => {
                json!({"waiting": {"reason": "ContainerCreating", "message": message}})
            }
            Phase::Failing => {
                json!({"waiting": {"reason": "CrashLoopBackOff", "message": message}})
            }
            Phase::Waiting | Phase::Stopping | Phase::Stopped => json!({}),
        };

        // The time in which the notebook could not be used does not count as idle.
        let activity = |kept: &Option<String>| match (is_ready, was_ready) {
            (true, true) => kept.clone(),
            (true, false) => Some(now.clone()),
            (false, _) => None,
        };

        Self {
            conditions: if is_stopped { Vec::new() } else { conditions },
            ready_replicas: u32::from(is_ready),
            container_state,
            phase,
            node: None,
            last_activity: activity(&self.last_activity),
            last_activity_check: activity(&self.last_activity_check),
            message,
        }
    }

    /// Returns the event for a change of phase.
    pub(super) fn event_since(&self, before: &Self) -> Option<Notice> {
        let (severity, reason) = match self.phase {
            _ if self.phase == before.phase => return None,
            Phase::Waiting | Phase::Starting | Phase::Stopping => return None,
            Phase::Ready => (Severity::Normal, "Started"),
            Phase::Failing => (Severity::Warning, "BackOff"),
            Phase::Stopped => (Severity::Normal, "Stopped"),
        };
        let message =
            if self.message.is_empty() { "The notebook is ready." } else { &self.message };
        Some(Notice { severity, reason: reason.into(), message: message.into() })
    }
}

/// Returns the phase of a notebook that should run, and why it is not ready.
fn describe(view: &View<'_>, replicas: &SetStatus, pod: &NotebookPod) -> (Phase, String) {
    if replicas.ready > 0 {
        return (Phase::Ready, String::new());
    }
    if let Some(problem) =
        replicas.invalid.clone().or_else(|| view.refused.map(ToString::to_string))
    {
        return (Phase::Waiting, format!("The pod cannot be created: {problem}"));
    }
    if let Some(failure) = &replicas.failure {
        let mut message =
            format!("The server has failed to start: {}.", failure.cause.trim_end_matches('.'));
        message.extend(pod.requirement.iter().map(|requirement| format!(" {requirement}")));
        message.extend(failure.log.iter().map(|log| format!("\nIts last lines:\n{log}")));
        return (Phase::Failing, message);
    }
    let replica = replicas.jobs.first().and_then(|job| view.state.service_replica(*job));
    let waiting =
        replicas.waiting.clone().unwrap_or_else(|| "The previous server is stopping.".into());
    match replica.map(|replica| replica.health) {
        Some(ServiceHealth::Starting) => (Phase::Starting, waiting),
        _ => (Phase::Waiting, missing_claim(view, pod).unwrap_or(waiting)),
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
