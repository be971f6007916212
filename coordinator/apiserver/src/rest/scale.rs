//! `pytorchjobs/scale`: the number of Workers, for `kubectl scale` and autoscalers.

use muster_apimachinery::{ApiStatus, json_patch, merge_patch};
use muster_model::{MetaField, ObjectMeta};
use serde_json::{Value, json};

use super::body;
use super::context::{ResourceRequest, RestContext};
use super::read::target_entry;
use super::response::{self, HttpResponse};
use super::write::{expect_kind, write};
use crate::write::{Change, Patch};

pub(super) async fn get(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    Ok(response::json(200, &read(context, request).await?))
}

pub(super) async fn replace(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let scale =
        expect_kind(body::object(&request.headers, &request.bytes)?, "autoscaling/v1", "Scale")?;
    set(context, request, &scale).await
}

pub(super) async fn patch(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    const JSON_PATCH: &str = "application/json-patch+json";
    const MERGE_PATCH: &str = "application/merge-patch+json";
    let mut scale = read(context, request).await?;
    // Only a version that the patch itself sets is a precondition.
    scale.meta_mut(MetaField::ResourceVersion).take();
    match &*body::media_type(&request.headers) {
        MERGE_PATCH => merge_patch(&mut scale, &body::json(&request.bytes)?),
        JSON_PATCH => {
            scale = json_patch(&scale, &body::json(&request.bytes)?)
                .map_err(|error| ApiStatus::bad_request(error.to_string()))?;
        }
        other => return Err(body::unsupported(other, &[JSON_PATCH, MERGE_PATCH])),
    }
    set(context, request, &scale).await
}

async fn read(context: &RestContext, request: &ResourceRequest) -> Result<Value, ApiStatus> {
    let job = target_entry(context, request).await?.object;
    let spec = &job["spec"]["pytorchReplicaSpecs"]["Worker"];
    let status = &job["status"]["replicaStatuses"]["Worker"];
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
    for field in [
        MetaField::Name,
        MetaField::Namespace,
        MetaField::Uid,
        MetaField::ResourceVersion,
        MetaField::CreationTimestamp,
    ] {
        scale.set_meta(field, job.meta(field).clone());
    }
    Ok(scale)
}

async fn set(
    context: &RestContext,
    request: &ResourceRequest,
    scale: &Value,
) -> Result<HttpResponse, ApiStatus> {
    // Go clients omit a zero.
    let replicas =
        scale["spec"].get("replicas").filter(|value| !value.is_null()).cloned().unwrap_or(0.into());
    let mut patch = json!({"spec": {"pytorchReplicaSpecs": {"Worker": {"replicas": replicas}}}});
    for field in [MetaField::Uid, MetaField::ResourceVersion] {
        if let Some(expected) = scale.meta(field).as_str().filter(|text| !text.is_empty()) {
            patch.set_meta(field, expected);
        }
    }
    write(context, request, Change::Patch(Patch::Merge(patch))).await?;
    let mut scale = read(context, request).await?;
    // After a dry run, the stored job still has the old number.
    scale["spec"]["replicas"] = replicas;
    Ok(response::json(200, &scale))
}
