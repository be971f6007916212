//! The resources of the nodes that a training could use.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_agent::agent::default_node_name;
use muster_agent::machine::{self, Overrides};
use muster_client::{Client, Error, api};
use muster_model::{Quantity, ResourceName};
use serde_json::Value;

/// How long to wait for the first agent to join after Muster has started.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The capacity of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::commands) struct Node {
    pub(super) gpus: u64,
    pub(super) cores: u64,
}

/// A node that is ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::commands) struct LabelledNode {
    pub(super) size: Node,
    /// Empty if they are not known.
    pub(super) labels: BTreeMap<String, String>,
}

impl LabelledNode {
    /// Whether the node has the name that an agent on this machine has by default.
    pub(super) fn is_this_machine(&self) -> bool {
        let name = self.labels.get("kubernetes.io/hostname");
        default_node_name().is_ok_and(|own| name.is_some_and(|name| name == own.as_str()))
    }
}

/// Returns the schedulable nodes, those with the most GPUs first. The list is empty if there are
/// none, or if the user may not list them.
pub(in crate::commands) async fn of(client: &Client) -> Result<Vec<LabelledNode>, Error> {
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

/// Returns the capacity of this machine, as an agent would report it.
pub(super) fn this_machine() -> Vec<LabelledNode> {
    let machine = machine::detect(&std::env::temp_dir(), &Overrides::default());
    let node = machine.map(|machine| Node {
        gpus: machine.capacity.get(&ResourceName::nvidia_gpu()),
        cores: machine.capacity.get(&ResourceName::cpu()) / 1000,
    });
    node.into_iter().map(|size| LabelledNode { size, labels: BTreeMap::new() }).collect()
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
