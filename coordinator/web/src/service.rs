//! The list of InferenceServices and the page of one.

use muster_apiserver::Reader;
use muster_kinds::serving::{Component, ConditionStatus, ConditionType, ServiceStatus};
use muster_model::routes::BackendName;
use muster_model::{ObjectKey, Rank, ReplicaId};
use muster_state::{Object, ServiceReplica};
use serde_json::{Value, json};

use super::jobs;
use super::subject::{Result, Subject};
use super::view::{View, row_with_status, status_of, truncate_text};

fn phase(status: &ServiceStatus) -> &'static str {
    let state_of = |kind| status.conditions.get(kind).map(|condition| condition.status);
    match (state_of(ConditionType::Ready), state_of(ConditionType::LatestDeploymentReady)) {
        _ if status.conditions.is_true(ConditionType::Stopped) => "Stopped",
        (Some(ConditionStatus::True), Some(ConditionStatus::False)) => "Outdated",
        (Some(ConditionStatus::True), Some(ConditionStatus::Unknown)) => "Updating",
        (Some(ConditionStatus::True), _) => "Ready",
        (Some(ConditionStatus::False), _) | (_, Some(ConditionStatus::False)) => "Failed",
        _ => "Starting",
    }
}

/// Selects the backends that clients call. A request passes a transformer and then the predictor,
/// and must count once.
fn faces_clients(key: &ObjectKey, status: &ServiceStatus) -> impl Fn(&BackendName) -> bool + use<> {
    let has_transformer = status.components.contains_key(&Component::Transformer);
    let predictor = status.components.get(&Component::Predictor).into_iter();
    let revisions = predictor.flat_map(|predictor| &predictor.revisions);
    let current: Vec<String> = revisions.map(|revision| revision.name.clone()).collect();
    // The history also has revisions that the status no longer lists.
    let prefix = format!("{}-{}-", key.name, Component::Predictor);
    move |BackendName(name)| {
        !has_transformer || !(current.contains(name) || name.starts_with(&prefix))
    }
}

pub(super) fn row(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Value> {
    row_with_status(key, object, |status| render_row(view, key, object, &status))
}

fn render_row(
    view: View<'_>,
    key: &ObjectKey,
    object: &Object,
    status: &ServiceStatus,
) -> Option<Value> {
    let revisions = || status.components.values().flat_map(|component| &component.revisions);
    let conditions = [ConditionType::LatestDeploymentReady, ConditionType::Ready];
    let conditions = conditions.into_iter().filter_map(|kind| status.conditions.get(kind));
    let mut messages = conditions.filter_map(|condition| condition.message.lines().next());
    Some(json!({
        "kind": "InferenceService",
        "namespace": key.namespace,
        "name": key.name,
        "uid": object.uid,
        "user": object.owner,
        "created": object.created,
        "phase": phase(status),
        "detail": messages.next().map(truncate_text),
        "url": status.url,
        "traffic": view.traffic.total(key, faces_clients(key, status)),
        "runtime": status.serving_runtime_name
            .as_ref()
            .or(status.cluster_serving_runtime_name.as_ref()),
        "replicas": revisions().map(|revision| revision.replicas).sum::<u32>(),
        "ready": revisions().map(|revision| revision.ready_replicas).sum::<u32>(),
        "verbs": Subject::of_object(key)?.verbs(view.caller),
    }))
}

pub(super) fn list(view: View<'_>) -> Value {
    view.list_objects("InferenceService", |key, object| row(view, key, object))
}

pub(super) fn page(view: View<'_>, subject: &Subject) -> Result {
    let key = subject.key();
    let object = subject.object(view.state)?;
    let status: ServiceStatus = status_of(&key, object)?;
    let mut revisions = Vec::new();

    let traffic = view.traffic.figures(&key);
    for (component, of_component) in &status.components {
        for revision in of_component.revisions.iter().rev() {
            let targets =
                || of_component.traffic.iter().filter(|to| to.revision_name == revision.name);
            let is = |named: &Option<String>| named.as_ref() == Some(&revision.name);
            revisions.push(json!({
                "name": revision.name,
                "component": component,
                "model": revision.storage_uri,
                "replicas": revision.replicas,
                "ready": revision.ready_replicas,
                "percent": targets().map(|target| target.percent).sum::<u32>(),
                "tags": targets().filter(|target| target.tag.is_some()).collect::<Vec<_>>(),
                "traffic": traffic.get(&BackendName(revision.name.clone())),
                "isLatest": is(&of_component.latest_created_revision),
                "isStable": is(&of_component.latest_rolledout_revision),
            }));
        }
    }

    let replicas = view.state.service_replicas(&object.uid);
    let mut replicas: Vec<_> =
        replicas.filter(|replica| Reader::Caller(view.caller).may_list(replica.job)).collect();
    replicas.sort_by_key(|replica| (replica.failure.is_none(), replica.health, replica.job.id));

    Ok(json!({
        "service": row(view, &key, object),
        "failure": status.model_status.last_failure_info,
        "revisions": revisions,
        "replicas": view.rows(&replicas, |replica| replica_row(view, replica)),
        "events": view.events(subject, object),
        "history": view.traffic.history(&key, faces_clients(&key, &status)),
    }))
}

fn replica_row(view: View<'_>, replica: &ServiceReplica<'_>) -> Option<Value> {
    let job = replica.job;
    let placed = view.state.replica(ReplicaId { job: job.id, rank: Rank(0) });
    let node = placed
        .filter(|placed| placed.holds_resources)
        .and_then(|placed| view.state.node(placed.node));
    Some(json!({
        "job": jobs::row(view, job.id)?,
        "phase": format!("{:?}", replica.health),
        "node": node.map(|node| &node.name),
    }))
}
