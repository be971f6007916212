//! The objects that give a team a queue. A [`super::QueueChange`] adds the quotas and policies.

use muster_model::ObjectMeta;
use muster_model::queues::DEFAULT_QUEUE;
use serde_json::{Value, json};

use super::API_VERSION;

/// A team's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Team<'a> {
    /// The name of the ClusterQueue.
    pub name: &'a str,
    /// The namespace whose jobs wait in the queue.
    pub namespace: &'a str,
}

impl Team<'_> {
    /// The flavor of all quotas that are not for one GPU model. It matches every node.
    pub const FLAVOR: &'static str = "default";

    /// The name of the Profile that an object belongs to.
    pub fn owning(object: &Value) -> Option<&str> {
        Some(object.owners().find(|owner| owner.kind == "Profile")?.name)
    }

    /// The ResourceFlavor that all teams share.
    pub fn flavor() -> Value {
        json!({
            "apiVersion": API_VERSION,
            "kind": "ResourceFlavor",
            "metadata": {"name": Self::FLAVOR},
        })
    }

    /// The ClusterQueue, still without quotas.
    pub fn cluster_queue(self) -> Value {
        json!({
            "apiVersion": API_VERSION,
            "kind": "ClusterQueue",
            "metadata": {"name": self.name},
            // Only admins create LocalQueues, so these decide which namespaces have access.
            "spec": {
                "namespaceSelector": {},
                "preemption": {"withinClusterQueue": "LowerPriority", "reclaimWithinCohort": "Any"},
            },
        })
    }

    /// The LocalQueue of the jobs that name none.
    pub fn local_queue(self) -> Value {
        json!({
            "apiVersion": API_VERSION,
            "kind": "LocalQueue",
            "metadata": {"name": DEFAULT_QUEUE, "namespace": self.namespace},
            "spec": {"clusterQueue": self.name},
        })
    }
}
