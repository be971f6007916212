//! The summary of a queue that `muster queue` and the web page show.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{ConditionStatus, MetaField, ObjectMeta, ResourceName, StatusConditions};
use serde::Serialize;
use serde_json::Value;

use super::cluster_queue;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::schema;

/// A ClusterQueue, or a namespace's part of one.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct QueueRow {
    /// The name of the ClusterQueue.
    pub name: String,
    pub cohort: Option<String>,
    pub weight: f64,
    /// The largest part of a resource of its cohort that the queue borrows, divided by its weight.
    pub share: f64,
    /// The number of jobs that hold resources.
    pub running: u64,
    pub waiting: u64,
    /// The number of indexes of arrays that hold resources.
    #[serde(rename = "runningIndexes")]
    pub running_indexes: u64,
    #[serde(rename = "waitingIndexes")]
    pub waiting_indexes: u64,
    pub resources: Vec<ResourceRow>,
    /// The namespaces that have a LocalQueue for it.
    pub namespaces: Vec<String>,
    /// Why the queue admits no job.
    pub problem: Option<String>,
}

/// One resource in one flavor. Amounts are in cores, bytes or devices.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ResourceRow {
    pub flavor: String,
    pub resource: ResourceName,
    /// Unknown in the row of a LocalQueue.
    pub nominal: Option<f64>,
    pub used: f64,
    pub borrowed: f64,
}

impl QueueRow {
    /// Summarizes queues, each with the namespaces of the LocalQueues that name it.
    pub fn all(queues: &[Value], local_queues: &[Value]) -> Vec<Self> {
        let mut namespaces: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for local in local_queues {
            let queue = local["spec"]["clusterQueue"].as_str().unwrap_or_default();
            namespaces.entry(queue).or_default().extend(local.namespace());
        }
        let row = |queue: &Value| {
            let row = Self::of(queue);
            let names = namespaces.get(row.name.as_str()).into_iter().flatten();
            Self { namespaces: names.map(|name| (*name).to_owned()).collect(), ..row }
        };
        queues.iter().map(row).collect()
    }

    /// Summarizes a ClusterQueue or a LocalQueue with its status. `namespaces` is left empty.
    pub fn of(queue: &Value) -> Self {
        let member = cluster_queue::read(&JsonCursor::root(queue), &mut Findings::default()).member;
        let status = &queue["status"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let mut resources = Vec::new();
        for flavor in status["flavorsUsage"].as_array().into_iter().flatten() {
            let mut all = member.groups.iter().flat_map(|group| &group.flavors);
            let quotas = all.find(|quotas| flavor["name"] == quotas.flavor.0);
            for usage in flavor["resources"].as_array().into_iter().flatten() {
                let resource = ResourceName(text(&usage["name"]));
                let quota = quotas.and_then(|quotas| quotas.quotas.get(&resource));
                resources.push(ResourceRow {
                    flavor: text(&flavor["name"]),
                    nominal: quota.map(|quota| number(&resource.quantity(quota.nominal).into())),
                    used: number(&usage["total"]),
                    borrowed: number(&usage["borrowed"]),
                    resource,
                });
            }
        }

        let active = StatusConditions::of(queue).iter().next();
        let inactive = active.filter(|active| active.status() == Some(ConditionStatus::False));
        let name = queue["spec"].get("clusterQueue").unwrap_or(queue.meta(MetaField::Name));
        Self {
            name: text(name),
            cohort: member.parent.map(|cohort| cohort.0),
            weight: member.weight.map_or(1.0, |weight| weight as f64 / 1000.0),
            share: status["fairSharing"]["weightedShare"].as_f64().unwrap_or(0.0) / 1000.0,
            running: status["admittedWorkloads"].as_u64().unwrap_or(0),
            waiting: status["pendingWorkloads"].as_u64().unwrap_or(0),
            running_indexes: status["admittedIndexes"].as_u64().unwrap_or(0),
            waiting_indexes: status["pendingIndexes"].as_u64().unwrap_or(0),
            resources,
            namespaces: Vec::new(),
            problem: inactive.map(|condition| condition.message().to_owned()),
        }
    }
}

fn number(quantity: &Value) -> f64 {
    let Ok(quantity) = schema::quantity(quantity) else { return 0.0 };
    let exact = quantity.millis().map(|millis| millis as f64 / 1000.0);
    exact.or_else(|| quantity.units().map(|units| units as f64)).unwrap_or(0.0)
}
