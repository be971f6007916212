//! `pods/eviction`, which `kubectl drain` uses.
//!
//! Evicting one pod evicts its whole gang, so later evictions of the other pods have nothing left
//! to do. A standalone pod is deleted, as Kubernetes does with a pod that has no controller.

use muster_apimachinery::{ApiStatus, StatusReason};
use muster_driver::DriverError;
use muster_model::{JobId, Millis, ObjectMeta, Reason, Uid};
use muster_state::{Body, EvictGang};
use serde_json::{Value, json};

use super::body;
use super::context::{ResourceRequest, RestContext};
use super::read::target_entry;
use super::response::{self, HttpResponse, driver_status};
use super::write::{expect_kind, is_dry_run};
use super::write_status::write_error_status;
use crate::write::{Deletion, Propagation};

pub(super) async fn create(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let body_object = body::object(&request.headers, &request.bytes)?;
    let eviction = expect_kind(body_object, "policy/v1", "Eviction")?;
    let options = &eviction["deleteOptions"];
    let pod = target_entry(context, request).await?;
    let dry_run = is_dry_run(request)?
        || options["dryRun"].as_array().is_some_and(|values| !values.is_empty());
    let success =
        json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"});

    // A pod that has not been placed needs no eviction.
    let node = if dry_run { None } else { pod.object["spec"]["nodeName"].as_str() };
    let Some(node) = node else { return Ok(response::json(201, &success)) };
    let Some(replica) = pod.replica else {
        delete_pod(context, request, &pod.object, grace_of(options)).await?;
        return Ok(response::json(201, &success));
    };

    evict(context, replica.job, node, options).await.map_err(|error| match error {
        // Clients retry on this status until the job has finished.
        DriverError::Rejected(reason @ Reason::RestartForbidden { .. }) => {
            let message = format!("Cannot evict pod: {reason}");
            let mut status = ApiStatus::new(StatusReason::TooManyRequests, message);
            status.details.causes = Vec::new();
            status.about(request.target.info(), &request.target.name)
        }
        other => driver_status(&other),
    })?;

    Ok(response::json(201, &success))
}

/// Deletes a standalone pod.
async fn delete_pod(
    context: &RestContext,
    request: &ResourceRequest,
    pod: &Value,
    grace: Option<Millis>,
) -> Result<(), ApiStatus> {
    let deletion = Deletion {
        resource: request.target.resource,
        namespace: request.target.namespace_text().to_owned(),
        name: request.target.name.clone(),
        uid: Some(Uid(pod.uid().to_owned())),
        unchanged_since: None,
        propagation: Propagation::Background,
        grace,
        dry_run: false,
    };
    let deleted = context.writer.delete(None, &deletion).await;
    deleted
        .map(drop)
        .map_err(|error| write_error_status(request.target.info(), &request.target.name, error))
}

async fn evict(
    context: &RestContext,
    job: JobId,
    node: &str,
    options: &Value,
) -> Result<(), DriverError> {
    let grace = grace_of(options);
    let evict = EvictGang { job, node: node.to_owned(), grace, force: false };
    context.driver.submit(None, Body::EvictGang(evict)).await.map(|_| ())
}

fn grace_of(options: &Value) -> Option<Millis> {
    let grace = options["gracePeriodSeconds"].as_u64();
    grace.map(Millis::from_secs)
}
