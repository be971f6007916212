//! The schema of a job's status. It is as strict as that of upstream's CRDs, and merges lists by
//! the same keys, so that the operator's writes have the same outcome with either.

use muster_kinds::Resource;
use serde_json::{Value, json};

use super::TRAINER_GROUP;

pub(super) fn of(resource: Resource) -> Value {
    let info = resource.info();
    if info.group == TRAINER_GROUP {
        return train_job();
    }
    let text = json!({"type": "string"});
    let count = count();
    let condition = json!({"type": "object", "required": ["type", "status"], "properties": {
        "type": text, "status": truth(), "reason": text, "message": text,
        "lastUpdateTime": time(), "lastTransitionTime": time(),
    }});
    let conditions = match info.version {
        "v2beta1" => keyed_list("type", &condition),
        _ => json!({"type": "array", "items": condition}),
    };
    let replicas = json!({"type": "object", "properties": {
        "active": count, "succeeded": count, "failed": count,
        "selector": text, "labelSelector": any_object(),
    }});
    json!({"type": "object", "properties": {
        "conditions": conditions,
        "replicaStatuses": {"type": "object", "additionalProperties": replicas},
        "startTime": time(), "completionTime": time(), "lastReconcileTime": time(),
    }})
}

fn train_job() -> Value {
    let condition = json!({
        "type": "object",
        "required": ["type", "status", "reason", "message", "lastTransitionTime"],
        "properties": {
            "type": {"type": "string"},
            "status": truth(),
            "reason": {"type": "string", "minLength": 1},
            "message": {"type": "string", "maxLength": 32_768},
            "observedGeneration": {"type": "integer"},
            "lastTransitionTime": time(),
        },
    });
    let mut job = json!({"type": "object", "properties": {"name": {"type": "string"}}});
    let mut required = vec!["name"];
    for field in ["ready", "active", "succeeded", "failed", "suspended"] {
        job["properties"][field] = count();
        required.push(field);
    }
    job["required"] = required.into();
    json!({"type": "object", "minProperties": 1, "properties": {
        "conditions": keyed_list("type", &condition),
        "jobsStatus": keyed_list("name", &job),
        "trainerStatus": any_object(),
    }})
}

fn keyed_list(key: &str, item: &Value) -> Value {
    json!({
        "type": "array", "items": item,
        "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": [key],
    })
}

fn any_object() -> Value {
    json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

fn count() -> Value {
    json!({"type": "integer", "format": "int32", "minimum": 0})
}

fn time() -> Value {
    json!({"type": "string", "format": "date-time"})
}

fn truth() -> Value {
    json!({"type": "string", "enum": ["True", "False", "Unknown"]})
}
