//! Renders a replica as the pod that a Kubernetes operator would have created for it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use muster_kinds::{replica_labels, rfc3339};
use muster_model::annotations::{ATTEMPT, GENERATION, RANK, ROLE_INDEX};
use muster_model::{
    Attempt, ConditionStatus, ContainerSpec, EnvSource, ExitStatus, GangPhase, GangSpec, JobPhase,
    MissingRef, Rank, ReplicaId, ReplicaPhase, RestartPolicy, RoleSpec, SourceKind, Timestamp,
    Tolerated, Toleration, Wait, controlled_by,
};
use muster_state::{FinishedReplica, FinishedStep, IndexPhase, Job, Replica, State};
use serde_json::{Value, json};

use super::pod_template::{PodTemplate, PodTemplates};
use super::version::with_version;

use crate::pending::{PendingReasons, pending_message};

/// Every pod of a waiting job repeats the reason, so pods show only this many characters of it.
const MAX_MESSAGE_CHARS: usize = 1024;

/// Returns the ranks under which the pods of a job are known: those of its finished steps, and
/// those of its gang.
pub fn pod_ranks(job: &Job) -> impl Iterator<Item = Rank> + use<> {
    job.finished_ranks().chain((0..job.gang.size()).map(Rank))
}

/// Returns the name of the pod of one of [`pod_ranks`].
pub fn pod_name(job: &Job, rank: Rank) -> String {
    let name = match job.finished_replica(rank) {
        Some(finished) => finished.gang.replica_name(&job.key.name, finished.rank),
        None => job.gang.replica_name(&job.key.name, rank),
    };
    name.unwrap_or_default()
}

/// A replica that has a node, in the current step or in a finished one.
pub(crate) struct PlacedReplica<'s> {
    pub(crate) gang: &'s GangSpec,
    pub(crate) rank: Rank,
    pub(crate) replica: &'s Replica,
    /// How often the replica's step had restarted when the replica was started.
    pub(crate) restarts: u32,
    finished: Option<&'s FinishedStep>,
}

impl<'s> PlacedReplica<'s> {
    pub(crate) fn find(state: &'s State, id: ReplicaId) -> Option<Self> {
        let job = state.job(id.job)?;
        let restarts = |replica: &Replica, step| {
            replica.fence.generation.0.saturating_sub(job.generation_before(step).0 + 1)
        };
        if let Some(FinishedReplica { position, step, gang, rank, replica }) =
            job.finished_replica(id.rank)
        {
            let restarts = restarts(replica, position);
            return Some(Self { gang, rank, replica, restarts, finished: Some(step) });
        }

        let replica = state.replica(id)?;
        let restarts = restarts(replica, job.gang.step());
        Some(Self { gang: &job.gang, rank: id.rank, replica, restarts, finished: None })
    }
}

/// Returns the uid of a pod. It changes with each placement, because a pod never moves and `kubectl
/// drain` waits for the old uid to disappear.
pub(crate) fn pod_uid(job: &Job, rank: Rank, attempt: Attempt) -> String {
    format!("{}-{rank}-{attempt}", job.uid)
}

pub(crate) fn owner_references(job: &Job) -> Value {
    let api_version = muster_kinds::api_version_of(&job.key.kind);
    controlled_by(api_version, &job.key.kind.0, job.key.name.as_str(), &job.uid.0)
}

/// Returns whether a job's replicas are listed as pods. They are not if the job is itself a pod or
/// is managed by another controller.
pub fn has_pods(job: &Job) -> bool {
    !job.gang.is_own_replica() && !job.external
}

/// Renders the pod of a replica for any API. A replica that has not been placed yet is a
/// pending pod.
pub fn replica_pod(state: &State, waits: &PendingReasons, id: ReplicaId) -> Option<Value> {
    PodTemplates::default().pod(state, waits, id)
}

/// Renders the fields of a replica's pod that are not in its [`PodTemplate`].
pub(crate) fn own_fields(state: &State, waits: &PendingReasons, id: ReplicaId) -> Option<Value> {
    let job = state.job(id.job).filter(|job| has_pods(job))?;
    // Deleting the pod of an index cancels it, and clients wait for the pod to disappear.
    if state.status(id.job)?.cancelled_indexes.contains(id.rank) {
        return None;
    }
    let pod = placed_pod(state, id).or_else(|| {
        let gang = state.gang(id.job).filter(|gang| gang.phase == GangPhase::Waiting)?;
        let pending = waits.get(id.job);
        let priority = pending.as_ref().map_or(0, |pending| pending.priority);
        let (message, wait) = match pending {
            Some(pending) => (pending_message(state, job, &pending), pending.cause),
            None => (Wait::NotTriedYet.to_string(), Wait::NotTriedYet),
        };
        let message: String = message.chars().take(MAX_MESSAGE_CHARS).collect();
        let mut pod = pending_pod(job, id, gang.attempt, &wait, &message)?;
        pod["spec"]["priority"] = priority.into();
        Some(pod)
    });
    let tables = state.tables_of(id.job);
    Some(with_version(pod?, tables.replicas.version(&id).max(tables.gangs.version(&id.job))))
}

/// Returns the labels that a rank has in addition to those of its role's template.
fn own_labels(job: &Job, gang: &GangSpec, role: &RoleSpec, rank: Rank) -> BTreeMap<String, String> {
    let mut labels = replica_labels(&job.key, gang, rank);
    labels.retain(|name, value| role.pod.labels.get(name) != Some(value));
    labels
}

/// Renders the own fields of a pod that is waiting to be placed, with the reason.
fn pending_pod(
    job: &Job,
    id: ReplicaId,
    attempt: Attempt,
    wait: &Wait,
    message: &str,
) -> Option<Value> {
    let (role, _) = job.gang.place(id.rank)?;
    // Pods beyond the parallelism limit appear only after earlier ones have succeeded.
    if job.gang.parallelism.is_some_and(|parallelism| id.rank.0 >= parallelism) {
        return None;
    }

    let metadata = json!({
        "name": pod_name(job, id.rank),
        "namespace": job.key.namespace,
        "uid": pod_uid(job, id.rank, attempt.next()),
        "creationTimestamp": rfc3339(job.created),
        "labels": own_labels(job, &job.gang, job.gang.role(role), id.rank),
        "annotations": {RANK: id.rank.to_string()},
        "ownerReferences": owner_references(job),
    });

    // Report a missing reference as the kubelet does. A missing claim is the exception: Kubernetes
    // does not schedule such a pod either.
    let is_missing_claim = |lack: &MissingRef| match lack {
        MissingRef::Object { source, .. } => source.kind == SourceKind::PersistentVolumeClaim,
        _ => false,
    };
    let statuses = match wait {
        Wait::MissingRefs { missing_refs: lacks } if !lacks.iter().all(is_missing_claim) => {
            let main = job.gang.role(role).pod.main_container();
            let waiting = json!({"reason": "CreateContainerConfigError", "message": message});
            json!([{
                "name": main.name,
                "image": main.image,
                "imageID": "",
                "ready": false,
                "started": false,
                "restartCount": 0,
                "state": {"waiting": waiting},
            }])
        }
        _ => Value::Null,
    };

    Some(json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": metadata,
        "spec": {},
        "status": {
            "phase": "Pending",
            "containerStatuses": statuses,
            "conditions": [{
                "type": "PodScheduled",
                "status": ConditionStatus::False,
                "reason": match wait {
                    Wait::Gated { .. } => "SchedulingGated",
                    _ => "Unschedulable",
                },
                "message": message,
                "lastTransitionTime": rfc3339(job.created),
            }],
        },
    }))
}

/// Renders the pod spec of a role.
pub(super) fn spec(role: &RoleSpec, job: &Job) -> Value {
    let gang = &job.gang;
    let containers = |specs: &[ContainerSpec]| specs.iter().map(container).collect::<Vec<_>>();
    let pod = &role.pod;
    let mut spec = json!({
        "containers": containers(&pod.containers),
        "restartPolicy": restart_policy(role, job),
        "terminationGracePeriodSeconds": pod.termination_grace.0 / 1000,
        "schedulerName": "muster",
        // Clients read this field without checking that it exists.
        "securityContext": {},
    });
    if !pod.init_containers.is_empty() {
        spec["initContainers"] = containers(&pod.init_containers).into();
    }
    if !pod.tolerations.is_empty() {
        spec["tolerations"] = pod.tolerations.iter().map(toleration).collect();
    }
    if !pod.node_selector.is_empty() {
        spec["nodeSelector"] = json!(pod.node_selector);
    }
    if let Some(class) = gang.scheduling.priority_class.as_ref().filter(|class| !class.is_empty()) {
        spec["priorityClassName"] = class.as_str().into();
    }
    spec
}

fn restart_policy(role: &RoleSpec, job: &Job) -> &'static str {
    // A Job replaces a failed pod under either policy, so its gang does not tell them apart.
    let is_never_in_template = || {
        let manifest = job.manifest();
        manifest.is_ok_and(|it| it["spec"]["template"]["spec"]["restartPolicy"] == "Never")
    };
    match role.restart {
        RestartPolicy::Always => "Always",
        RestartPolicy::OnFailure if job.key.kind.0 == "Job" && is_never_in_template() => "Never",
        RestartPolicy::OnFailure => "OnFailure",
        RestartPolicy::Never | RestartPolicy::ExitCode => "Never",
    }
}

fn toleration(toleration: &Toleration) -> Value {
    let mut rendered = match &toleration.value {
        Tolerated::Any => json!({"operator": "Exists"}),
        Tolerated::Value(value) => json!({"operator": "Equal", "value": value}),
    };
    if let Some(key) = &toleration.key {
        rendered["key"] = key.as_str().into();
    }
    if let Some(effect) = toleration.effect {
        rendered["effect"] = effect.as_str().into();
    }
    if let Some(lasts) = toleration.duration {
        rendered["tolerationSeconds"] = (lasts.0 / 1000).into();
    }
    rendered
}

fn container(container: &ContainerSpec) -> Value {
    let mut rendered = json!({"name": container.name, "image": container.image});
    for (field, values) in [("command", &container.command), ("args", &container.args)] {
        if !values.is_empty() {
            rendered[field] = json!(values);
        }
    }

    if let Some(directory) = &container.working_dir {
        rendered["workingDir"] = directory.as_str().into();
    }
    if !container.env.is_empty() {
        let env = container.env.iter().map(|variable| match &variable.source {
            EnvSource::Value(value) => json!({"name": variable.name, "value": value}),
            EnvSource::Field(path) => {
                json!({"name": variable.name, "valueFrom": {"fieldRef": {"fieldPath": path}}})
            }
            EnvSource::Capacity { resource, per } => {
                let divisor = resource.quantity(*per);
                let reference =
                    json!({"resource": format!("limits.{resource}"), "divisor": divisor});
                json!({"name": variable.name, "valueFrom": {"resourceFieldRef": reference}})
            }
            EnvSource::Key { source, key, optional } => {
                let field = match source.kind {
                    SourceKind::Secret => "secretKeyRef",
                    _ => "configMapKeyRef",
                };
                let reference = json!({"name": source.name, "key": key, "optional": optional});
                json!({"name": variable.name, "valueFrom": {field: reference}})
            }
        });

        rendered["env"] = env.collect();
    }

    if !container.env_from.is_empty() {
        let from = container.env_from.iter().map(|from| {
            let field = match from.source.kind {
                SourceKind::Secret => "secretRef",
                _ => "configMapRef",
            };
            let reference = json!({"name": from.source.name, "optional": from.optional});
            json!({"prefix": from.prefix, field: reference})
        });
        rendered["envFrom"] = from.collect();
    }

    if !container.ports.is_empty() {
        let ports = container
            .ports
            .iter()
            .map(|port| json!({"name": port.name, "containerPort": port.port}));
        rendered["ports"] = ports.collect();
    }

    let mut resources = serde_json::Map::new();
    for (field, amounts) in [("requests", &container.requests), ("limits", &container.limits)] {
        let amounts: serde_json::Map<String, Value> = amounts
            .iter()
            .map(|(name, amount)| (name.to_string(), Value::from(name.quantity(amount))))
            .collect();
        if !amounts.is_empty() {
            resources.insert(field.into(), amounts.into());
        }
    }

    rendered["resources"] = resources.into();
    rendered
}

/// Returns whether a running replica is ready for traffic, or `None` if it is not running.
pub(super) fn is_ready(role: &RoleSpec, replica: &Replica) -> Option<bool> {
    let is_running = matches!(replica.phase, ReplicaPhase::Running { .. });
    is_running.then(|| replica.serving || !role.pod.decides_readiness())
}

/// Renders the pod of a placed replica. Returns `None` if the replica does not exist.
pub(super) fn pod_object(state: &State, id: ReplicaId) -> Option<Value> {
    let job = state.job(id.job)?;
    let role = job.gang.role(state.replica(id)?.role);
    Some(PodTemplate::of(job, role).complete(placed_pod(state, id)?))
}

/// Renders the own fields of the pod of a placed replica.
fn placed_pod(state: &State, id: ReplicaId) -> Option<Value> {
    let job = state.job(id.job)?;
    let gang = state.gang(id.job)?;
    let PlacedReplica { gang: gang_spec, rank, replica, restarts, finished } =
        PlacedReplica::find(state, id)?;
    let has_succeeded = finished.is_some() || state.status(id.job)?.phase == JobPhase::Succeeded;
    let replica = &*as_shown(replica, job.gang.role(replica.role), has_succeeded);
    let role = gang_spec.role(replica.role);
    let index = gang_spec.place(rank).map_or(0, |(_, index)| index);
    let labels = own_labels(job, gang_spec, role, rank);

    let annotations = json!({
        ATTEMPT: replica.fence.attempt.to_string(),
        GENERATION: replica.fence.generation.to_string(),
        RANK: rank.to_string(),
        ROLE_INDEX: index.to_string(),
    });

    let node = state.node(replica.node);
    let phase = match &replica.phase {
        ReplicaPhase::Assigned | ReplicaPhase::Ready { .. } => "Pending",
        ReplicaPhase::Running { .. } => "Running",
        ReplicaPhase::Exited { exit, .. } if exit.status.is_success() => "Succeeded",
        ReplicaPhase::Exited { .. } => "Failed",
    };

    let stopping = finished.is_none() && matches!(gang.phase, GangPhase::Stopping { .. })
        || matches!(replica.index_phase(), Some(IndexPhase::Stopping { .. }));
    let placed = replica.index.as_ref().map(|index| index.since);
    let placed = placed.or(finished.and_then(|step| step.opened));
    let spec = json!({
        "priority": gang.admission.as_ref().map_or(0, |admission| admission.priority),
        "nodeName": node.map(|node| node.name.as_str()),
    });

    let is_ready = is_ready(role, replica) == Some(true);
    let running_since = match &replica.phase {
        ReplicaPhase::Running { since } => Some(*since),
        _ => None,
    };

    let mut statuses = container_statuses(role, replica, placed.or(gang.opened));
    if job.gang.is_service() && matches!(gang.phase, GangPhase::Backoff { .. }) {
        let waiting = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        statuses[0]["lastState"] = std::mem::replace(&mut statuses[0]["state"], waiting);
    }

    let mut init_statuses = init_container_statuses(role, replica);
    for status in statuses.iter_mut().chain(&mut init_statuses) {
        status["restartCount"] = restarts.into();
    }

    let condition = |kind: &str, is_true: bool| {
        json!({
            "type": kind,
            "status": ConditionStatus::from(is_true),
            "lastTransitionTime": rfc3339(running_since.unwrap_or(job.created)),
        })
    };

    Some(json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": role.replica_name(&job.key.name, index),
            "namespace": job.key.namespace,
            "uid": pod_uid(job, rank, replica.fence.attempt),
            "creationTimestamp": rfc3339(job.created),
            "labels": labels,
            "annotations": annotations,
            "ownerReferences": owner_references(job),
        },
        "spec": spec,
        "status": {
            "phase": phase,
            "startTime": rfc3339(placed.unwrap_or(gang.since)),
            "conditions": [
                condition("PodScheduled", true),
                condition("Initialized", true),
                condition("ContainersReady", is_ready),
                condition("Ready", is_ready),
            ],
            "reason": pod_reason(replica, stopping),
            "hostIP": node.map(|node| node.address.as_str()),
            "podIP": node.map(|node| node.address.as_str()),
            "containerStatuses": statuses,
            "initContainerStatuses": init_statuses,
        },
    }))
}

/// Adapts the end of a replica that was stopped because its job had succeeded. A pod has no phase
/// for that, so one that only served the others, such as a parameter server, shows as completed,
/// and one that was at work as failed, whatever its exit code.
fn as_shown<'r>(replica: &'r Replica, role: &RoleSpec, has_succeeded: bool) -> Cow<'r, Replica> {
    const SIGTERM: u8 = 15;
    let mut shown = Cow::Borrowed(replica);
    // The indexes of an array are also stopped for reasons of their own.
    if has_succeeded
        && replica.phase.exit().is_some_and(|exit| exit.after_stop)
        && replica.index.is_none()
        && let ReplicaPhase::Exited { exit, .. } = &mut shown.to_mut().phase
    {
        exit.message = Some(format!("stopped after the job had succeeded: {}", exit.status));
        if role.serves {
            exit.status = ExitStatus::Code(0);
        } else if exit.status.is_success() {
            exit.status = ExitStatus::Signal(SIGTERM);
        }
    }
    shown
}

/// Renders the statuses of the main container and, after it, of the sidecars.
fn container_statuses(role: &RoleSpec, replica: &Replica, opened: Option<Timestamp>) -> Vec<Value> {
    let is_running = matches!(replica.phase, ReplicaPhase::Running { .. });
    let is_ready = is_ready(role, replica) == Some(true);
    let main = role.pod.main_container();
    let main_state = container_state(&replica.phase, opened);
    let mut statuses = vec![container_status(replica, main, is_ready, main_state)];

    // Sidecars have no state of their own: they start and stop with the main container.
    for sidecar in role.pod.containers.iter().filter(|container| container.name != main.name) {
        let state = sidecar_state(&replica.phase, opened);
        statuses.push(container_status(replica, sidecar, is_running, state));
    }
    statuses
}

fn init_container_statuses(role: &RoleSpec, replica: &Replica) -> Vec<Value> {
    let mut is_reached = replica.phase != ReplicaPhase::Assigned;
    let mut statuses = Vec::new();
    for init in &role.pod.init_containers {
        let state = match replica.phase.exit().map(|exit| &exit.status) {
            Some(ExitStatus::InitFailed { container, status }) if *container == init.name => {
                is_reached = false;
                json!({"terminated": {"exitCode": status.code(), "reason": status.reason()}})
            }
            _ if is_reached => json!({"terminated": {"exitCode": 0, "reason": "Completed"}}),
            _ => json!({"waiting": {"reason": "PodInitializing"}}),
        };
        statuses.push(container_status(replica, init, is_reached, state));
    }
    statuses
}

fn container_status(
    replica: &Replica,
    container: &ContainerSpec,
    ready: bool,
    state: Value,
) -> Value {
    json!({
        "name": container.name,
        "image": container.image,
        "imageID": container.image,
        "ready": ready,
        "started": matches!(replica.phase, ReplicaPhase::Running { .. }),
        "restartCount": 0,
        "state": state,
    })
}

fn container_state(phase: &ReplicaPhase, opened: Option<Timestamp>) -> Value {
    match phase {
        ReplicaPhase::Assigned => json!({"waiting": {"reason": "ContainerCreating"}}),
        ReplicaPhase::Ready { .. } => json!({"waiting": {"reason": "WaitingForGang"}}),
        ReplicaPhase::Running { since } => json!({"running": {"startedAt": rfc3339(*since)}}),
        ReplicaPhase::Exited { exit, at } => json!({"terminated": {
            "exitCode": exit.status.code(),
            "reason": exit.status.reason(),
            "message": exit.message.clone().unwrap_or_else(|| exit.status.to_string()),
            "startedAt": opened.map(rfc3339),
            "finishedAt": rfc3339(*at),
        }}),
    }
}

fn pod_reason(replica: &Replica, is_stopping: bool) -> Option<&'static str> {
    match replica.phase.exit().map(|exit| &exit.status) {
        Some(ExitStatus::Evicted { .. }) => Some("Evicted"),
        _ => is_stopping.then_some("Stopping"),
    }
}

/// Renders the state of a sidecar container, whose exit status is ignored.
fn sidecar_state(phase: &ReplicaPhase, opened: Option<Timestamp>) -> Value {
    match phase {
        ReplicaPhase::Exited { at, .. } => {
            json!({"terminated": {
                "exitCode": 0,
                "reason": "Completed",
                "message": "the real exit code is not recorded: only the main container's counts",
                "finishedAt": rfc3339(*at),
            }})
        }
        other => container_state(other, opened),
    }
}
