//! Suspends and resumes a job.

use muster_client::Client;
use muster_kinds::Resource;
use muster_model::annotations::{ALLOCATION_END, INTERRUPTED};
use muster_model::{AllocationEnd, ErrorCode, ObjectMeta};
use serde_json::Value;

use crate::cluster::edit::edit;
use crate::exit::Failure;
use crate::target::Target;

/// Sets `suspend` of an existing job, and nothing else. Returns whether it has changed.
pub(crate) async fn set(
    client: &Client,
    namespace: &str,
    target: &Target,
    suspend: bool,
) -> Result<bool, Failure> {
    edit(client, namespace, target, |job| apply(job, target, suspend)).await
}

/// Suspends a job after Ctrl-C, so that its programs can get SIGINT.
pub(crate) async fn interrupt(
    client: &Client,
    namespace: &str,
    target: &Target,
) -> Result<(), Failure> {
    let change = |job: &mut Value| {
        // The suspension changes the spec, and so starts the next generation.
        if let Some(generation) = job.generation() {
            job.set_annotation(INTERRUPTED, (generation + 1).to_string());
        }
        apply(job, target, true)
    };
    edit(client, namespace, target, change).await.map(|_| ())
}

/// Suspends a job because its Slurm allocation ends.
pub(crate) async fn end_allocation(
    client: &Client,
    namespace: &str,
    target: &Target,
    end: AllocationEnd,
) -> Result<(), Failure> {
    let change = |job: &mut Value| {
        if let Some(generation) = job.generation() {
            job.set_annotation(ALLOCATION_END, end.annotation(generation + 1));
        }
        apply(job, target, true)
    };
    edit(client, namespace, target, change).await.map(|_| ())
}

fn apply(job: &mut Value, target: &Target, suspend: bool) -> Result<bool, Failure> {
    let resource = Resource::of_manifest(job).ok();
    let name = if suspend { "suspend" } else { "resume" };
    match resource.and_then(|resource| resource.action(name)) {
        Some(action) => Ok(action.apply(job, None)),
        None if suspend => {
            let kind = job["kind"].as_str().unwrap_or_default();
            let message = format!("{kind} {} cannot be suspended", target.name);
            Err(Failure::refused(ErrorCode::IMMUTABLE_FIELD, message))
        }
        None => Ok(false),
    }
}
