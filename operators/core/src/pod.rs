//! The few facts about a pod that decisions depend on. The cache holds nothing else.

use muster_model::annotations::GENERATION;
use muster_model::{
    ConditionStatus, ExitStatus, Generation, MetaField, Millis, ObjectMeta, StatusConditions,
    Timestamp, Uid,
};
use serde_json::Value;

use crate::sidecar;

/// The label that all pods of training jobs have.
pub const OPERATOR_LABEL: &str = "training.kubeflow.org/operator-name";

/// The scheduling gate with which the operator creates pods.
pub const GATE: &str = "muster.dev/gang";

const MAX_LOG_LINES: usize = 10;
const MAX_LOG_CHARS: usize = 600;

/// Reasons for which a container waits without a problem.
const NORMAL_WAITS: [&str; 2] = ["ContainerCreating", "PodInitializing"];

/// The reasons of pods that have failed with their node. Not all get `DisruptionTarget`.
const NODE_REASONS: [&str; 4] = ["Terminated", "Shutdown", "NodeShutdown", "NodeLost"];

const DEFAULT_GRACE_SECONDS: u64 = 30;

/// The `activeDeadlineSeconds` with which a pod is stopped and keeps its logs.
pub const STOP_DEADLINE_SECONDS: u64 = 1;

/// A pod that a job controls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    pub name: String,
    pub uid: Uid,
    /// The uid of the job.
    pub owner: Uid,
    pub node: Option<String>,
    /// `None` if upstream's operator has created the pod.
    pub(crate) generation: Option<Generation>,
    pub(crate) created: Timestamp,
    /// When its deletion was requested.
    pub(crate) deleted: Option<Timestamp>,
    pub(crate) phase: PodPhase,
    pub(crate) address: Option<String>,
    pub(crate) is_gated: bool,
    pub(crate) is_ready: bool,
    /// Whether none of its containers will run again.
    pub(crate) is_over: bool,
    /// Why Kubernetes stops or has stopped it, such as an eviction.
    pub(crate) disruption: Option<String>,
    /// When a disruption began for which the pod is not to blame, as it is for exceeding a limit.
    pub(crate) disrupted: Option<Timestamp>,
    /// Whether its kubelet has been told to end its containers.
    pub(crate) is_stopped: bool,
    pub(crate) grace: Millis,
    pub(crate) priority: i32,
    pub(crate) hindrance: Option<Box<Hindrance>>,
    pub(crate) exits: Vec<ContainerExit>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PodPhase {
    Pending,
    Running,
    Succeeded,
    Failed,
}

/// Why a pod does not start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Hindrance {
    Unschedulable { message: String },
    ContainerWaits { message: String },
}

/// The end of one run of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerExit {
    pub(crate) container: String,
    pub(crate) is_init: bool,
    /// Whether the kubelet has started the container again, or is about to.
    pub(crate) is_previous: bool,
    pub(crate) status: ExitStatus,
    /// The termination message, or else the last lines of the log.
    pub(crate) message: Option<String>,
    pub(crate) at: Option<Timestamp>,
    pub(crate) lasted: Option<Millis>,
    pub(crate) restart: ContainerRestart,
}

/// When the kubelet starts a container again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContainerRestart {
    Never,
    OnFailure,
    Always,
}

impl ContainerRestart {
    /// The policy of the container with this status: its own, or else that of its pod.
    fn of(spec: &Value, status: &Value, is_init: bool) -> Self {
        let mut containers = items(&spec[if is_init { "initContainers" } else { "containers" }]);
        let container = containers.find(|container| container["name"] == status["name"]);
        let own = container.and_then(|container| container["restartPolicy"].as_str());
        match own.or(spec["restartPolicy"].as_str()) {
            Some("Never") => Self::Never,
            Some("OnFailure") => Self::OnFailure,
            _ if is_init && own.is_none() => Self::OnFailure,
            _ => Self::Always,
        }
    }
}

impl ContainerExit {
    pub(crate) fn is_sidecar(&self) -> bool {
        self.is_init && self.container == sidecar::CONTAINER
    }
}

/// Returns the items of a JSON list, or none.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(crate) fn time(value: &Value) -> Option<Timestamp> {
    muster_kinds::timestamp(value.as_str()?)
}

pub(crate) fn nonempty(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

impl Pod {
    /// Reads a pod. Returns `None` if it has no controller.
    pub fn read(object: &Value) -> Option<Self> {
        let spec = &object["spec"];
        let status = &object["status"];
        let conditions = StatusConditions::of(object);

        let phase = match status["phase"].as_str() {
            Some("Running") => PodPhase::Running,
            Some("Succeeded") => PodPhase::Succeeded,
            Some("Failed") => PodPhase::Failed,
            _ => PodPhase::Pending,
        };

        let mut containers = items(&status["containerStatuses"]).peekable();
        let have_ended =
            containers.peek().is_some() && containers.all(|container| has_ended(spec, container));
        let created = time(object.meta(MetaField::CreationTimestamp)).unwrap_or_default();
        let grace = object.meta(MetaField::DeletionGracePeriodSeconds).as_u64().unwrap_or(0);
        let (disruption, disrupted) = disruption(object, phase, created).unzip();
        // A pod with a nominated node is waiting for the victims of its preemption.
        let unschedulable = conditions.find("PodScheduled").filter(|known| {
            known.status() == Some(ConditionStatus::False)
                && known.reason() == "Unschedulable"
                && nonempty(&status["nominatedNodeName"]).is_none()
        });

        let generation = object.annotation(GENERATION).and_then(|text| text.parse().ok());
        Some(Self {
            name: object.given_name()?.to_owned(),
            uid: Uid(object.meta(MetaField::Uid).as_str()?.to_owned()),
            owner: Uid(object.controller_uid()?.to_owned()),
            node: nonempty(&spec["nodeName"]).map(str::to_owned),
            generation: generation.filter(|number| *number < u32::MAX).map(Generation),
            created,
            deleted: time(object.meta(MetaField::DeletionTimestamp))
                .map(|end| Timestamp(end.0.saturating_sub(grace.saturating_mul(1000)))),
            phase,
            address: nonempty(&status["podIP"]).map(str::to_owned),
            is_gated: items(&spec["schedulingGates"]).any(|gate| gate["name"] == GATE),
            is_ready: conditions.holds("Ready"),
            is_over: matches!(phase, PodPhase::Succeeded | PodPhase::Failed) || have_ended,
            disruption,
            disrupted: disrupted.flatten(),
            is_stopped: spec["activeDeadlineSeconds"] == STOP_DEADLINE_SECONDS,
            grace: Millis::from_secs(
                spec["terminationGracePeriodSeconds"].as_u64().unwrap_or(DEFAULT_GRACE_SECONDS),
            ),
            priority: spec["priority"].as_i64().and_then(|n| n.try_into().ok()).unwrap_or(0),
            hindrance: unschedulable
                .map(|known| explanation(known.reason(), known.message()))
                .map(|message| Hindrance::Unschedulable { message })
                .or_else(|| waiting_container(status))
                .map(Box::new),
            exits: exits(spec, status),
        })
    }

    /// Whether the pod is released and has no node yet.
    pub fn awaits_node(&self) -> bool {
        !self.is_gated && self.node.is_none() && !self.is_over && !self.is_terminating()
    }

    /// Whether one of its containers has failed.
    pub fn has_failed_container(&self) -> bool {
        self.exits.iter().any(|exit| !exit.status.is_success())
    }

    /// The time by which an exit is told from earlier ones.
    pub(crate) fn time_of(&self, exit: &ContainerExit) -> Timestamp {
        exit.at.unwrap_or(self.created)
    }

    /// Whether the kubelet restarts a container of this pod that has failed.
    pub(crate) fn is_retrying(&self) -> bool {
        let is_retried = |exit: &ContainerExit| exit.restart == ContainerRestart::OnFailure;
        !self.is_over && self.exits.iter().any(|exit| is_retried(exit) && !exit.status.is_success())
    }

    /// Says what follows from the failure of a container beside the program.
    pub(crate) fn describe_failure(&self, exit: &ContainerExit) -> String {
        let consequence = match exit.restart {
            ContainerRestart::Never => "it is not restarted",
            ContainerRestart::OnFailure | ContainerRestart::Always => "it restarts alone",
        };
        format!(
            "Container {} of pod {} ended with {}; {consequence}.",
            exit.container, self.name, exit.status
        )
    }

    pub(crate) fn has_exited_with_zero(&self, container: &str) -> bool {
        self.exits.iter().any(|exit| {
            exit.container == container && !exit.is_previous && exit.status.is_success()
        })
    }

    pub(crate) fn is_terminating(&self) -> bool {
        self.deleted.is_some()
    }

    pub(crate) fn is_unschedulable(&self) -> bool {
        self.node.is_none()
            && matches!(self.hindrance.as_deref(), Some(Hindrance::Unschedulable { .. }))
    }
}

/// Says why the cluster ends a pod, and since when if the pod is not to blame.
fn disruption(
    pod: &Value,
    phase: PodPhase,
    created: Timestamp,
) -> Option<(String, Option<Timestamp>)> {
    let target = StatusConditions::of(pod).find("DisruptionTarget");
    if let Some(target) = target.filter(|target| target.holds()) {
        let since = muster_kinds::timestamp(target.last_transition_time()).unwrap_or(created);
        return Some((explanation(target.reason(), target.message()), Some(since)));
    }
    let reason = nonempty(&pod["status"]["reason"])?;
    let since = NODE_REASONS.contains(&reason).then_some(created);
    (phase == PodPhase::Failed).then(|| (state_explanation(&pod["status"]), since))
}

fn state_explanation(state: &Value) -> String {
    let text = |field: &str| state[field].as_str().unwrap_or_default();
    explanation(text("reason"), text("message"))
}

fn explanation(reason: &str, message: &str) -> String {
    let parts: Vec<&str> = [reason, message].into_iter().filter(|part| !part.is_empty()).collect();
    parts.join(": ").chars().take(MAX_LOG_CHARS).collect()
}

fn waiting_container(status: &Value) -> Option<Hindrance> {
    let containers =
        items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    let mut states = containers.map(|container| &container["state"]["waiting"]);
    let state = states.find(|state| {
        nonempty(&state["reason"]).is_some_and(|reason| !NORMAL_WAITS.contains(&reason))
    })?;
    Some(Hindrance::ContainerWaits { message: state_explanation(state) })
}

/// Whether the container with this status has ended for good.
fn has_ended(spec: &Value, container: &Value) -> bool {
    let ended = &container["state"]["terminated"];
    ended.is_object()
        && match ContainerRestart::of(spec, container, false) {
            ContainerRestart::Never => true,
            ContainerRestart::OnFailure => ended["exitCode"] == 0,
            ContainerRestart::Always => false,
        }
}

fn exits(spec: &Value, status: &Value) -> Vec<ContainerExit> {
    let mut exits = Vec::new();
    for (list, is_init) in [("containerStatuses", false), ("initContainerStatuses", true)] {
        for container in items(&status[list]) {
            for (state, is_previous) in [("state", false), ("lastState", true)] {
                let ended = &container[state]["terminated"];
                if !ended.is_object() || (is_init && !is_previous && ended["exitCode"] == 0) {
                    continue;
                }
                let status = exit_status(ended);
                let is_sidecar = is_init && container["name"] == sidecar::CONTAINER;
                let message = if status.is_success() { None } else { nonempty(&ended["message"]) };
                let finished = time(&ended["finishedAt"]);
                let started = time(&ended["startedAt"]).filter(|started| started.0 > 0);
                exits.push(ContainerExit {
                    container: container["name"].as_str().unwrap_or_default().to_owned(),
                    is_init,
                    is_previous,
                    message: message.map(if is_sidecar { first_lines } else { last_lines }),
                    status,
                    at: finished,
                    lasted: finished.zip(started).map(|(end, start)| end.since(start)),
                    restart: ContainerRestart::of(spec, container, is_init),
                });
            }
        }
    }
    exits.shrink_to_fit();
    exits
}

fn exit_status(ended: &Value) -> ExitStatus {
    let code =
        ended["exitCode"].as_u64().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX);
    match (ended["reason"].as_str(), code) {
        (_, 0) => ExitStatus::Code(0),
        (Some("OOMKilled"), _) => ExitStatus::OutOfMemory,
        (Some("ContainerStatusUnknown" | "Unknown"), _) => ExitStatus::Lost,
        // The runtime gives the same reason for a missing command and for a broken device.
        (Some("StartError" | "ContainerCannotRun"), _) => {
            ExitStatus::Unhealthy { reason: "its container could not start".to_owned() }
        }
        (_, 129..=159) => ExitStatus::Signal(code - 128),
        _ => ExitStatus::Code(code),
    }
}

/// The start of a message, which for the sidecar says most.
fn first_lines(message: &str) -> String {
    let lines: Vec<&str> = message.lines().take(MAX_LOG_LINES).collect();
    last_lines(&lines.join("\n").chars().take(MAX_LOG_CHARS).collect::<String>())
}

/// The end of a log, without control characters.
fn last_lines(log: &str) -> String {
    let lines = log.split(['\n', '\r']).map(str::trim_end).filter(|line| !line.is_empty());
    let mut lines: Vec<&str> = lines.rev().take(MAX_LOG_LINES).collect();
    lines.reverse();
    let text = lines.join("\n");
    let excess = text.chars().count().saturating_sub(MAX_LOG_CHARS);
    text.chars().skip(excess).map(|c| if c.is_control() && c != '\n' { ' ' } else { c }).collect()
}
