//! Fetches a pipeline run and its progress.

use muster_client::{Client, api};
use serde_json::Value;

use crate::args::Global;
use crate::cluster::objects;
use crate::exit::Failure;
use crate::target::get_request;

/// The API's name for pipeline runs.
pub(super) const KIND: &str = "pipelineruns.muster.dev";

/// Fetches the current progress of a run.
pub(crate) async fn progress(
    client: &Client,
    global: &Global,
    run: &str,
) -> Result<api::PipelineRunProgress, Failure> {
    let mut progress = client.follow_pipeline_run(&global.namespace, run, true).await?;
    Ok(progress.next().await?.unwrap_or_default())
}

/// Fetches the object of a run.
pub(super) async fn fetch_run(
    client: &Client,
    global: &Global,
    run: &str,
) -> Result<Value, Failure> {
    let object = client.get(get_request(KIND, &global.namespace, run)).await?;
    objects::parse(&object)
}
