//! Renders events as Kubernetes `Event` objects.

use muster_kinds::{Resource, rfc3339};
use muster_model::{
    EventId, GangPhase, JobId, MetaField, ObjectKey, ObjectMeta, Severity, Timestamp, Wait,
};
use muster_state::{Job, State};
use serde_json::{Value, json};

use super::version::with_version;
use crate::pending::{PendingReasons, pending_message};

/// The fields that job events and resource events have in common.
struct EventFields<'e> {
    id: EventId,
    /// The `involvedObject` reference to the job or resource.
    object: Value,
    severity: Severity,
    reason: &'e str,
    message: &'e str,
    first: Timestamp,
    last: Timestamp,
    count: u32,
}

/// Renders an event of a job. Returns `None` if it does not exist.
pub fn job_event(state: &State, id: (JobId, EventId)) -> Option<Value> {
    let events = &state.tables_of(id.0).events;
    let job = state.job(id.0)?;
    let event = events.get(&id)?;
    let fields = EventFields {
        id: event.id,
        object: involved_object(job),
        severity: event.severity,
        reason: &event.reason.0,
        message: &event.message,
        first: event.first,
        last: event.last,
        count: event.count,
    };
    Some(with_version(render_event(fields), events.version(&id)))
}

/// Renders an event of a stored object. Returns `None` if the event does not exist or this version
/// does not know the resource.
pub fn object_event(state: &State, id: &(ObjectKey, EventId)) -> Option<Value> {
    let events = &state.tables().object_events;
    let key = &id.0;
    let event = events.get(id)?;
    let info = Resource::stored_as(&key.resource)?.info();
    let mut object = json!({
        "apiVersion": info.api_version(),
        "kind": info.kind,
        "name": key.name,
        "uid": event.uid,
    });
    if !key.namespace.is_empty() {
        object["namespace"] = key.namespace.as_str().into();
    }
    let fields = EventFields {
        id: id.1,
        object,
        severity: event.severity,
        reason: &event.reason.0,
        message: &event.message,
        first: event.first,
        last: event.last,
        count: event.count,
    };
    Some(with_version(render_event(fields), events.version(id)))
}

/// Renders a `FailedScheduling` event for a job that is waiting to be placed, like the Kubernetes
/// scheduler does for a pod. Returns `None` for other jobs. The event is not stored, because only
/// the leader knows the reason.
pub fn waiting_event(state: &State, waits: &PendingReasons, id: JobId) -> Option<Value> {
    let job = state.job(id)?;
    let gang = state.gang(id)?;
    if gang.phase != GangPhase::Waiting {
        return None;
    }
    let pending = waits.get(id).filter(|pending| pending.cause != Wait::NotTriedYet)?;
    let fields = EventFields {
        id: EventId(0),
        object: involved_object(job),
        severity: Severity::Warning,
        reason: "FailedScheduling",
        message: &pending_message(state, job, &pending),
        first: gang.since,
        last: gang.since,
        count: 1,
    };
    let mut event = render_event(fields);
    event.set_meta(MetaField::Name, format!("{}.waits", job.key.name));
    Some(with_version(event, None))
}

fn involved_object(job: &Job) -> Value {
    json!({
        "apiVersion": muster_kinds::api_version_of(&job.key.kind),
        "kind": job.key.kind,
        "namespace": job.key.namespace,
        "name": job.key.name,
        "uid": job.uid,
    })
}

fn render_event(fields: EventFields<'_>) -> Value {
    let text = |field: &str| fields.object[field].as_str().unwrap_or_default();
    // As in Kubernetes, events of cluster-scoped objects are in the default namespace.
    let namespace = Some(text("namespace")).filter(|name| !name.is_empty()).unwrap_or("default");
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {
            "name": format!("{}.{:x}", text("name"), fields.id.0),
            "namespace": namespace,
            "uid": format!("{}-event-{}", text("uid"), fields.id.0),
            "creationTimestamp": rfc3339(fields.first),
        },
        "type": fields.severity.as_str(),
        "reason": fields.reason,
        "message": fields.message,
        "count": fields.count,
        "firstTimestamp": rfc3339(fields.first),
        "lastTimestamp": rfc3339(fields.last),
        "source": {"component": "muster"},
        "involvedObject": fields.object,
    })
}
