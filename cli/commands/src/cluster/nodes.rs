//! Lists the nodes that a training could use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_client::{Client, Error, api};
use muster_launch::nodes::{LabelledNode, Node};
use muster_model::{
    GpuVendor, MetaField, NodeFaultKind, ObjectMeta, Quantity, StatusCondition, StatusConditions,
};
use serde_json::Value;

use super::objects::parse_all;
use super::watch::Watch;
use crate::exit::Failure;

/// How long to wait for the first agent to join after Muster has started.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the schedulable nodes, those with the most GPUs first. The list is empty if there are
/// none, or if the user may not list them.
pub(crate) async fn of(client: &Client) -> Result<Vec<LabelledNode>, Failure> {
    let nodes = match list(client).await {
        Err(error @ Error::Refused { .. }) if !error.is_transient() => return Ok(Vec::new()),
        objects => schedulable(&objects?)?,
    };
    if !nodes.is_empty() {
        return Ok(nodes);
    }

    // Without a node, the job's status will say that it is waiting for one.
    tokio::time::timeout(JOIN_TIMEOUT, wait_for_node(client)).await.unwrap_or(Ok(Vec::new()))
}

/// Returns whose GPUs to request: AMD's if the cluster has no others. Every user may ask this.
pub(crate) async fn gpu_vendor(client: &Client) -> Result<GpuVendor, Failure> {
    let is_amd = client.status().await?.has_only_amd_gpus;
    Ok(if is_amd { GpuVendor::Amd } else { GpuVendor::Nvidia })
}

/// What a user who may not list nodes learns about them.
#[derive(Default)]
pub(crate) struct Outline {
    /// Whether the coordinator says that no schedulable node has a GPU.
    pub(crate) has_no_gpus: bool,
    /// The selected nodes, with only the selector's labels and their GPU model.
    pub(crate) nodes: Vec<LabelledNode>,
}

impl Outline {
    /// Returns a warning if the selector that this outline was requested for matches no node.
    pub(crate) fn selector_warning(&self, selector: &[String]) -> Option<String> {
        if selector.is_empty() || !self.nodes.is_empty() {
            return None;
        }
        let labels = selector.join(",");
        Some(format!("no ready node matches the selector {labels}; remove it, or label a node"))
    }
}

/// Returns a `nodeSelector` as `KEY=VALUE` labels, without those that a trial's parameters fill in.
pub(crate) fn selector_labels(selector: &Value) -> Vec<String> {
    let mut labels = Vec::new();
    for (key, value) in selector.as_object().into_iter().flatten() {
        labels.extend(value.as_str().map(|value| format!("{key}={value}")));
    }
    labels.retain(|label| !label.contains("${"));
    labels
}

/// Returns the node selectors of an object's pods, which each kind nests differently.
pub(crate) fn selectors_in(value: &Value) -> BTreeSet<Vec<String>> {
    match value {
        Value::Array(items) => items.iter().flat_map(selectors_in).collect(),
        // The selector of a maintenance window places no pod.
        Value::Object(fields) if value["kind"] != "MaintenanceWindow" => {
            let own = fields.get("nodeSelector").map(selector_labels);
            fields.values().flat_map(selectors_in).chain(own).collect()
        }
        _ => BTreeSet::new(),
    }
}

/// Asks for the sizes of the nodes with some `KEY=VALUE` labels. A coordinator that is too old, or
/// refuses the user, says nothing.
pub(crate) async fn outline(client: &Client, selector: &[String]) -> Result<Outline, Failure> {
    outline_for(client, "", selector).await
}

/// Like [`outline`], for the nodes that the jobs of a namespace can use.
pub(crate) async fn outline_for(
    client: &Client,
    namespace: &str,
    selector: &[String],
) -> Result<Outline, Failure> {
    let pairs = selector.iter().filter_map(|text| text.split_once('='));
    let pairs = pairs.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let request = api::CapacityRequest {
        namespace: namespace.into(),
        node_selector: pairs.clone().collect(),
    };
    let selector: BTreeMap<String, String> = pairs.collect();
    let reply = match client.capacity_with(request).await {
        Err(error @ Error::Refused { .. }) if !error.is_transient() => {
            return Ok(Outline::default());
        }
        reply => reply?,
    };

    let mut nodes = Vec::new();
    for api::NodeSize { count, gpus, cores, gpu_model, gpu_resource } in reply.node_sizes {
        let gpu_vendor = vendor_of(&gpu_resource);
        let mut labels = selector.clone();
        if !gpu_model.is_empty() {
            labels.insert(gpu_vendor.model_label().to_owned(), gpu_model);
        }
        let node = LabelledNode { size: Node { gpus, cores }, gpu_vendor, labels, gpu_fault: None };
        nodes.extend(std::iter::repeat_n(node, count as usize));
    }
    Ok(Outline { has_no_gpus: reply.gpu_models.iter().all(|model| model.total == 0), nodes })
}

fn vendor_of(resource: &str) -> GpuVendor {
    if resource == GpuVendor::Amd.resource().0 { GpuVendor::Amd } else { GpuVendor::Nvidia }
}

/// Returns the product name and the vendor of each GPU model of the nodes. Every user with a role
/// may ask this.
pub(crate) async fn gpu_models(client: &Client) -> Result<BTreeMap<String, GpuVendor>, Failure> {
    let models = client.capacity("").await?.gpu_models.into_iter();
    let named = models.filter(|model| !model.name.is_empty());
    Ok(named.map(|model| (model.name, vendor_of(&model.resource))).collect())
}

/// Returns the names of all nodes.
pub(crate) async fn names(client: &Client) -> Result<Vec<String>, Failure> {
    let nodes = parse_all(&list(client).await?)?;
    Ok(nodes.iter().map(|node| node.name().to_owned()).collect())
}

/// Returns the name and the agent's version of each ready node, or none if the user may not list
/// them.
pub(crate) async fn versions(client: &Client) -> Result<Vec<(String, String)>, Failure> {
    let objects = match list(client).await {
        Err(error @ Error::Refused { .. }) if !error.is_transient() => return Ok(Vec::new()),
        objects => objects?,
    };

    let mut versions = Vec::new();
    for node in parse_all(&objects)? {
        let version = node["status"]["nodeInfo"]["kubeletVersion"].as_str();
        if StatusConditions::of(&node).holds("Ready")
            && let Some(version) = version.and_then(|text| text.strip_prefix("muster-"))
        {
            versions.push((node.name().to_owned(), version.to_owned()));
        }
    }
    Ok(versions)
}

/// A condition of a node that reports faults.
pub(crate) struct FaultCondition {
    pub(crate) kind: NodeFaultKind,
    pub(crate) message: String,
}

pub(crate) fn faults_of(node: &Value) -> Vec<FaultCondition> {
    let fault = |condition: StatusCondition<'_>| {
        let kind = NodeFaultKind::of_condition(condition.kind())?;
        Some(FaultCondition { kind, message: condition.message().to_owned() })
    };
    StatusConditions::of(node).iter().filter_map(fault).collect()
}

/// Waits for a node that is ready.
async fn wait_for_node(client: &Client) -> Result<Vec<LabelledNode>, Failure> {
    let request = api::WatchRequest { kind: "nodes".into(), ..api::WatchRequest::default() };
    let mut watch = Watch::open(client, request).await?;
    loop {
        watch.next().await?;
        let nodes = schedulable(&list(client).await?)?;
        if !nodes.is_empty() {
            return Ok(nodes);
        }
    }
}

async fn list(client: &Client) -> Result<Vec<api::Object>, Error> {
    let request = api::ListRequest { kind: "nodes".into(), ..api::ListRequest::default() };
    Ok(client.list(request).await?.items)
}

pub(crate) fn is_cordoned(node: &Value) -> bool {
    node["spec"]["unschedulable"] == true
}

fn schedulable(objects: &[api::Object]) -> Result<Vec<LabelledNode>, Failure> {
    let mut nodes: Vec<LabelledNode> = parse_all(objects)?
        .iter()
        .filter(|node| StatusConditions::of(node).holds("Ready") && !is_cordoned(node))
        .map(|node| {
            let amount = |name: &str| {
                let text = node["status"]["capacity"][name].as_str().unwrap_or_default();
                text.parse::<Quantity>().ok().and_then(Quantity::millis).unwrap_or(0) / 1000
            };
            let labels = serde_json::from_value(node.meta(MetaField::Labels).clone());
            // An agent that reports no model only counts the `amd.com/gpu` of its `--capacity`.
            let has_amd_cards = node.label(GpuVendor::Amd.model_label()).is_some();
            let gpus_of = |vendor: GpuVendor| amount(&vendor.resource().0);
            let is_amd = has_amd_cards && gpus_of(GpuVendor::Nvidia) == 0;
            let gpu_vendor = if is_amd { GpuVendor::Amd } else { GpuVendor::Nvidia };
            let size = Node { gpus: gpus_of(gpu_vendor), cores: amount("cpu") };
            let name = node.name();
            let faults = faults_of(node).into_iter().filter(|fault| fault.kind.affects_gpus());
            let faults: Vec<String> = faults.map(|fault| fault.message).collect();
            let gpu_fault =
                (!faults.is_empty()).then(|| format!("node {name}: {}", faults.join(" ")));
            LabelledNode { size, gpu_vendor, labels: labels.unwrap_or_default(), gpu_fault }
        })
        .collect();
    nodes.sort_by_key(|node| std::cmp::Reverse(node.size));
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nested_selectors_are_found_once_and_without_placeholders() {
        let pod = json!({"nodeSelector": {"pool": "a", "zone": "${trialParameters.zone}"}});
        let object = json!({"trialSpec": {"roles": [pod, pod]}});

        assert_eq!(selectors_in(&object), BTreeSet::from([vec!["pool=a".to_owned()]]));
    }

    #[test]
    fn amd_gpus_that_an_agent_only_counts_are_left_out() {
        let gpus = |labels: Value| {
            let ready = json!({"type": "Ready", "status": "True"});
            let status = json!({"conditions": [ready], "capacity": {"amd.com/gpu": "2"}});
            let json = json!({"metadata": {"labels": labels}, "status": status}).to_string();
            let object = api::Object { json: json.into(), ..api::Object::default() };
            let Ok(nodes) = schedulable(&[object]) else { panic!("the node is valid") };
            nodes[0].size.gpus
        };

        assert_eq!(gpus(json!({})), 0);
        assert_eq!(gpus(json!({"amd.com/gpu.product-name": "gfx942"})), 2);
    }
}
