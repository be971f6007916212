//! `pods/eviction`: what `kubectl drain` asks for.
//!
//! A gang leaves as a whole, so that the eviction of one of its pods is that of all; the others find it done. A pod that is a job
//! of its own is deleted, as one without a controller is by Kubernetes.

use muster_apimachinery::{ApiStatus, StatusReason};
use muster_driver::DriverError;
use muster_model::{JobId, Millis, Reason, Uid};
use muster_state::{Body, EvictGang};
use serde_json::{Value, json};

use super::answer::{self, Answer, driver_status};
use super::body;
use super::context::{ResourceRequest, RestContext};
use super::read::entry;
use super::refused::refused;
use super::write::{is_dry, sent_as, uid};
use crate::write::{Deletion, Propagation};

pub(super) async fn create(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    let sent = body::object(&asked.headers, &asked.bytes)?;
    let eviction = sent_as(sent, "policy/v1", "Eviction")?;
    let options = &eviction["deleteOptions"];
    let pod = entry(context, asked).await?;
    let dry = is_dry(asked)? || options["dryRun"].as_array().is_some_and(|all| !all.is_empty());
    let done = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"});
    // One that has no place has nothing to leave.
    let node = pod.object["spec"]["nodeName"].as_str().filter(|_| !dry);
    let Some(node) = node else { return Ok(answer::json(201, &done)) };
    let Some(replica) = pod.replica else {
        delete_pod(context, asked, &pod.object, grace_of(options)).await?;
        return Ok(answer::json(201, &done));
    };
    evict(context, replica.job, node, options).await.map_err(|error| match error {
        // Clients try again by themselves, until it has ended.
        DriverError::Rejected(reason @ Reason::NotToRestart { .. }) => {
            let message = format!("Cannot evict pod: {reason}");
            let mut status = ApiStatus::new(StatusReason::TooManyRequests, message);
            status.details.causes = Vec::new();
            status.about(asked.target.info(), &asked.target.name)
        }
        other => driver_status(&other),
    })?;
    Ok(answer::json(201, &done))
}

/// Deletes a pod that is a job of its own.
async fn delete_pod(
    context: &RestContext,
    asked: &ResourceRequest,
    pod: &Value,
    grace: Option<Millis>,
) -> Result<(), ApiStatus> {
    let deletion = Deletion {
        resource: asked.target.resource,
        namespace: asked.target.namespace_text().to_owned(),
        name: asked.target.name.clone(),
        uid: Some(Uid(uid(pod).to_owned())),
        unchanged_since: None,
        propagation: Propagation::Background,
        grace,
        dry_run: false,
    };
    let deleted = context.writer.delete(None, &deletion).await;
    deleted.map(drop).map_err(|error| refused(asked.target.info(), &asked.target.name, error))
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
