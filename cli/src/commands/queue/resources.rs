//! Reads the objects that a queue consists of.

use muster_client::Client;
use serde_json::Value;

use crate::cluster::objects::{list, parse_all};
use crate::exit::Failure;

/// Lists the objects of a resource. An empty namespace means all.
pub(super) async fn objects(
    client: &Client,
    resource: &str,
    namespace: &str,
) -> Result<Vec<Value>, Failure> {
    parse_all(&list(client, resource, namespace).await?)
}

pub(super) fn metadata<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

/// A team's controller restores its queue, and the team's jobs would have no quota meanwhile.
pub(super) fn refuse_queue_of_team(queue: &Value) -> Result<(), Failure> {
    let mut owners = queue["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    let Some(team) = owners.find(|owner| owner["kind"] == "Profile") else { return Ok(()) };
    let name = metadata(queue, "name");
    let team = team["name"].as_str().unwrap_or_default();
    Err(Failure::usage(format!(
        "the queue {name} belongs to the team {team}; change its GPUs with `muster team update \
         {team}`, and its other settings with `kubectl edit clusterqueue {name}`"
    )))
}
