//! `pytorchjobs/scale`: the number of Workers, for `kubectl scale` and autoscalers.

use muster_apimachinery::{ApiStatus, json_patch, merge_patch};
use serde_json::{Value, json};

use super::answer::{self, Answer};
use super::body;
use super::context::{ResourceRequest, RestContext};
use super::read::entry;
use super::write::{sent_as, write};
use crate::write::{Change, Patch};

pub(super) async fn get(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    Ok(answer::json(200, &read(context, asked).await?))
}

pub(super) async fn replace(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    let scale = sent_as(body::object(&asked.headers, &asked.bytes)?, "autoscaling/v1", "Scale")?;
    set(context, asked, &scale).await
}

pub(super) async fn patch(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    const JSON: &str = "application/json-patch+json";
    const MERGE: &str = "application/merge-patch+json";
    let mut scale = read(context, asked).await?;
    // Only a version that the patch names is a condition.
    scale["metadata"]["resourceVersion"].take();
    match &*body::media_type(&asked.headers) {
        MERGE => merge_patch(&mut scale, &body::json(&asked.bytes)?),
        JSON => {
            scale = json_patch(&scale, &body::json(&asked.bytes)?)
                .map_err(|error| ApiStatus::bad_request(error.to_string()))?;
        }
        other => return Err(body::unsupported(other, &[JSON, MERGE])),
    }
    set(context, asked, &scale).await
}

async fn read(context: &RestContext, asked: &ResourceRequest) -> Result<Value, ApiStatus> {
    let job = entry(context, asked).await?.object;
    let (spec, status) = (
        &job["spec"]["pytorchReplicaSpecs"]["Worker"],
        &job["status"]["replicaStatuses"]["Worker"],
    );
    let mut scale = json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": {},
        "spec": {"replicas": spec["replicas"].as_u64().unwrap_or(spec.is_object().into())},
        "status": {
            "replicas": status["active"].as_u64().unwrap_or(0),
            "selector": status["selector"].as_str().unwrap_or_default(),
        },
    });
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        scale["metadata"][field] = job["metadata"][field].clone();
    }
    Ok(scale)
}

async fn set(
    context: &RestContext,
    asked: &ResourceRequest,
    scale: &Value,
) -> Result<Answer, ApiStatus> {
    // Clients in Go leave a zero out.
    let replicas =
        scale["spec"].get("replicas").filter(|one| !one.is_null()).cloned().unwrap_or(0.into());
    let mut patch = json!({"spec": {"pytorchReplicaSpecs": {"Worker": {"replicas": replicas}}}});
    for field in ["uid", "resourceVersion"] {
        if let Some(expected) = scale["metadata"][field].as_str().filter(|text| !text.is_empty()) {
            patch["metadata"][field] = expected.into();
        }
    }
    write(context, asked, Change::Patch(Patch::Merge(patch))).await?;
    let mut scale = read(context, asked).await?;
    // A dry run has changed nothing.
    scale["spec"]["replicas"] = replicas;
    Ok(answer::json(200, &scale))
}
