//! Checks whether other people's jobs can run as the owner of the cluster.

use muster_client::Client;
use muster_machine::doctor::{Finding, Status};

use crate::args::Global;
use crate::cluster::isolation::{ALL_NAMESPACES, REMEDY, exposure, is_cluster_admin};
use crate::connect::{ask_briefly, connect_if_running, is_tls};

const CHECK: &str = "isolation";

/// Returns `None` unless the user administers a running cluster that others can use.
pub(super) fn check(global: &Global) -> Option<Finding> {
    let runtime = muster_service::current_thread_runtime().ok()?;
    let finding = runtime.block_on(async {
        Box::pin(ask_briefly(connect_if_running(global).ok()?, examine)).await?
    });
    runtime.shutdown_background();
    finding
}

async fn examine(client: &Client) -> Option<Finding> {
    if !is_cluster_admin(client).await {
        return None;
    }
    if !is_tls(&client.address()) && client.people(false).await.ok()?.is_empty() {
        return None;
    }

    let finding = |status, message, fix| Finding { check: CHECK, status, message, fix };
    Some(match exposure(client, &[ALL_NAMESPACES]).await {
        Ok(Some(message)) => finding(Status::Warning, message, Some(REMEDY)),
        Ok(None) => finding(Status::Ok, "jobs start only on nodes that isolate users".into(), None),
        Err(error) => finding(Status::Skipped, error.to_string(), None),
    })
}
