//! Reads the objects that a queue consists of.

use muster_client::Client;
use muster_kinds::queues::Team;
use muster_model::ObjectMeta;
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

/// The flavors in which a ClusterQueue has quotas.
pub(super) fn flavor_names(queue: &Value) -> impl Iterator<Item = &str> {
    let groups = queue["spec"]["resourceGroups"].as_array().into_iter().flatten();
    let flavors = groups.filter_map(|group| group["flavors"].as_array()).flatten();
    flavors.filter_map(|flavor| flavor["name"].as_str())
}

/// A team's controller restores its queue, and the team's jobs would have no quota meanwhile.
pub(super) fn refuse_queue_of_team(queue: &Value) -> Result<(), Failure> {
    let Some(team) = Team::owning(queue) else { return Ok(()) };
    let name = queue.name();
    Err(Failure::usage(format!(
        "the queue {name} belongs to the team {team}; change it with `muster team update {team}`, \
         or delete both with `muster team delete {team}`"
    )))
}
