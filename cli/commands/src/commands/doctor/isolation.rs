//! Checks whether other people's jobs can run as the owner of the cluster.

use muster_client::Client;
use muster_machine::doctor::{Finding, Status};

use crate::args::Global;
use crate::cluster::isolation::{ALL_NAMESPACES, REMEDY, ask_if_cluster_admin, exposure};
use crate::connect::{ask_briefly, connect_if_running, is_tls};
use crate::exit::Failure;
use crate::runtime;

const CHECK: &str = "isolation";

fn finding(status: Status, message: String, fix: Option<&'static str>) -> Finding {
    Finding { check: CHECK, status, message, fix }
}

/// Returns `None` if no cluster runs, the user does not administer it, or nobody else can use it.
pub(super) fn check(global: &Global) -> Option<Finding> {
    let skipped = |message: String| Some(finding(Status::Skipped, message, None));
    let examined = runtime::client(async {
        let Ok(client) = connect_if_running(global) else { return Ok(None) };
        let answer = Box::pin(ask_briefly(client, examine)).await;
        answer.unwrap_or_else(|| Ok(skipped("the cluster does not answer".into())))
    });
    examined.unwrap_or_else(|error| skipped(error.to_string()))
}

async fn examine(client: &Client) -> Result<Option<Finding>, Failure> {
    if !ask_if_cluster_admin(client).await? {
        return Ok(None);
    }
    if !is_tls(&client.address()) && client.people(false).await?.is_empty() {
        return Ok(None);
    }

    Ok(Some(match exposure(client, &[ALL_NAMESPACES]).await? {
        Some(message) => finding(Status::Warning, message, Some(REMEDY)),
        None => finding(Status::Ok, "jobs start only on nodes that isolate users".into(), None),
    }))
}
