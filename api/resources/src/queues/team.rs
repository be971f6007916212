//! The objects that give a team a queue.

use std::collections::BTreeMap;

use muster_model::ResourceName;
use muster_model::queues::{DEFAULT_QUEUE, Quota};
use serde_json::{Value, json};

use super::API_VERSION;

/// The flavor of all teams' queues. It matches every node.
const FLAVOR: &str = "default";

/// A team's queue.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Team {
    /// The name of the ClusterQueue.
    pub name: String,
    /// The namespace whose jobs wait in the queue.
    pub namespace: String,
    /// The name of the LocalQueue, if it is not `default`. Jobs must then name it.
    pub local_name: Option<String>,
    /// The cohort with which the team shares unused quota. Without one, the quota is a hard limit.
    pub cohort: Option<String>,
    pub quotas: BTreeMap<ResourceName, Quota>,
    /// The weight in the cohort, as a quantity. The default is 1.
    pub weight: Option<String>,
    /// The annotations of the ClusterQueue.
    pub annotations: BTreeMap<String, String>,
}

impl Team {
    /// Sets the nominal quota of GPUs.
    #[must_use]
    pub fn with_gpus(mut self, gpus: u64) -> Self {
        self.quotas.entry(ResourceName::nvidia_gpu()).or_default().nominal = gpus;
        self
    }

    /// The ResourceFlavor, which all teams share, the ClusterQueue and the LocalQueue, in this
    /// order.
    pub fn manifests(&self) -> Vec<Value> {
        let local_name = self.local_name.as_deref().unwrap_or(DEFAULT_QUEUE);
        vec![
            json!({
                "apiVersion": API_VERSION,
                "kind": "ResourceFlavor",
                "metadata": {"name": FLAVOR},
            }),
            self.cluster_queue(),
            json!({
                "apiVersion": API_VERSION,
                "kind": "LocalQueue",
                "metadata": {"name": local_name, "namespace": self.namespace},
                "spec": {"clusterQueue": self.name},
            }),
        ]
    }

    fn cluster_queue(&self) -> Value {
        let mut queue = json!({
            "apiVersion": API_VERSION,
            "kind": "ClusterQueue",
            "metadata": {"name": self.name},
            // Only admins create LocalQueues, so these decide which namespaces have access.
            "spec": {
                "namespaceSelector": {},
                "preemption": {"withinClusterQueue": "LowerPriority"},
            },
        });
        if !self.annotations.is_empty() {
            queue["metadata"]["annotations"] = json!(self.annotations);
        }
        let spec = &mut queue["spec"];
        if let Some(cohort) = &self.cohort {
            spec["cohortName"] = cohort.as_str().into();
            spec["preemption"]["reclaimWithinCohort"] = "Any".into();
            spec["fairSharing"] = json!({"weight": self.weight.as_deref().unwrap_or("1")});
        }
        if !self.quotas.is_empty() {
            let covered: Vec<&ResourceName> = self.quotas.keys().collect();
            let resources: Vec<Value> = self.quotas.iter().map(quota).collect();
            let flavor = json!({"name": FLAVOR, "resources": resources});
            spec["resourceGroups"] = json!([{"coveredResources": covered, "flavors": [flavor]}]);
        }
        queue
    }
}

fn quota((resource, quota): (&ResourceName, &Quota)) -> Value {
    let mut item = json!({"name": resource, "nominalQuota": quantity(resource, quota.nominal)});
    for (field, limit) in
        [("borrowingLimit", quota.borrowing_limit), ("lendingLimit", quota.lending_limit)]
    {
        if let Some(limit) = limit {
            item[field] = quantity(resource, limit).into();
        }
    }
    item
}

/// An amount as a person would write it, such as `512Gi`, unless that form is rounded.
fn quantity(resource: &ResourceName, amount: u64) -> String {
    let shown = resource.show(amount);
    if shown.contains('.') { resource.quantity(amount) } else { shown }
}
