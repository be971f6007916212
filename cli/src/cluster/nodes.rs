//! Lists the nodes that a training could use.

use std::time::Duration;

use muster_client::{Client, Error, api};
use muster_launch::nodes::{LabelledNode, Node};
use muster_model::Quantity;
use serde_json::Value;

/// How long to wait for the first agent to join after Muster has started.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the schedulable nodes, those with the most GPUs first. The list is empty if there are
/// none, or if the user may not list them.
pub(crate) async fn of(client: &Client) -> Result<Vec<LabelledNode>, Error> {
    match list(client).await {
        Ok(nodes) if nodes.is_empty() => {
            // Without a node, the job's status will say that it is waiting for one.
            let joined = tokio::time::timeout(JOIN_TIMEOUT, wait_for_node(client)).await;
            joined.map_or(Ok(Vec::new()), |joined| joined)
        }
        Err(error @ Error::Refused { .. }) if !error.is_transient() => Ok(Vec::new()),
        nodes => nodes,
    }
}

/// Waits for a node that is ready.
async fn wait_for_node(client: &Client) -> Result<Vec<LabelledNode>, Error> {
    let request = api::WatchRequest { kind: "nodes".into(), ..api::WatchRequest::default() };
    let mut events = client.watch(request).await?;
    while events.next().await?.is_some() {
        let nodes = list(client).await?;
        if !nodes.is_empty() {
            return Ok(nodes);
        }
    }
    Ok(Vec::new())
}

async fn list(client: &Client) -> Result<Vec<LabelledNode>, Error> {
    let request = api::ListRequest { kind: "nodes".into(), ..api::ListRequest::default() };
    let objects = client.list(request).await?.items;
    let mut nodes: Vec<LabelledNode> = objects
        .iter()
        .filter_map(|object| serde_json::from_slice::<Value>(&object.json).ok())
        .filter(|node| {
            node["status"]["conditions"][0]["status"] == "True"
                && node["spec"]["unschedulable"] != true
        })
        .map(|node| {
            let amount = |name: &str| {
                let text = node["status"]["capacity"][name].as_str().unwrap_or_default();
                text.parse::<Quantity>().ok().and_then(Quantity::millis).unwrap_or(0) / 1000
            };
            let labels = serde_json::from_value(node["metadata"]["labels"].clone());
            let size = Node { gpus: amount("nvidia.com/gpu"), cores: amount("cpu") };
            LabelledNode { size, labels: labels.unwrap_or_default() }
        })
        .collect();
    nodes.sort_by_key(|node| std::cmp::Reverse(node.size));
    Ok(nodes)
}
