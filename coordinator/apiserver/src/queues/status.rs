//! The statuses of ClusterQueues, LocalQueues and Cohorts, in Kueue's format.

use std::collections::BTreeMap;

use muster_kinds::queues::{CLUSTER_QUEUES, COHORTS, LOCAL_QUEUES};
use muster_model::queues::{
    CohortName, FlavorQuotas, QueueFault, QueueName, QueueWait, Quota, StopPolicy,
};
use muster_model::{ConditionStatus, MetaField, ObjectKey, ObjectMeta, ResourceName};
use muster_scheduler::quotas::QueueId;
use serde_json::{Value, json};

use super::{Overview, Tally};

impl Overview {
    /// Adds the status to a rendered object, if it is a queue or a cohort.
    pub fn add_status(&self, key: &ObjectKey, object: &mut Value) {
        let config = self.quotas.config();
        let inactive = |name: &QueueName| {
            config.fault(name).map(|fault| {
                (fault.name(), QueueWait::Inactive { queue: name.clone(), fault }.to_string())
            })
        };

        object["status"] = match key.resource.as_str() {
            CLUSTER_QUEUES => {
                let name = QueueName(key.name.clone());
                let mut status = self.queue_status(key, &name);
                status["conditions"] = conditions(object, inactive(&name));
                status["fairSharing"] = self.fair_sharing(self.quotas.queue_id(&name));
                status
            }
            LOCAL_QUEUES => {
                let locals = config.local_queues.get(&key.namespace);
                let Some(local) = locals.and_then(|locals| locals.get(&key.name)) else { return };
                let stopped = (local.stop != StopPolicy::None).then(|| {
                    let wait = QueueWait::LocalQueueStopped { name: key.name.clone() };
                    (QueueFault::Stopped.name(), wait.to_string())
                });
                let mut status = self.queue_status(key, &local.queue);
                status["conditions"] =
                    conditions(object, stopped.or_else(|| inactive(&local.queue)));
                status
            }
            COHORTS => {
                let cohort = self.quotas.cohort_id(&CohortName(key.name.clone()));
                json!({"fairSharing": self.fair_sharing(cohort)})
            }
            _ => return,
        };
    }

    /// The part of the status that a ClusterQueue and its LocalQueues have in common.
    fn queue_status(&self, key: &ObjectKey, cluster_queue: &QueueName) -> Value {
        let empty = Tally::default();
        let tally = self.tallies.get(key).unwrap_or(&empty);
        let flavor = |quotas: &FlavorQuotas| {
            let resource = |(name, quota): (&ResourceName, &Quota)| {
                let used =
                    tally.usage.get(&(quotas.flavor.clone(), name.clone())).map_or(0, |used| *used);
                let mut usage = json!({"name": name, "total": quantity(name, used)});
                if key.resource == CLUSTER_QUEUES {
                    let borrowed = used.saturating_sub(u128::from(quota.nominal) * 1000);
                    usage["borrowed"] = quantity(name, borrowed).into();
                }
                usage
            };
            let resources: Vec<Value> = quotas.quotas.iter().map(resource).collect();
            json!({"name": quotas.flavor, "resources": resources})
        };
        let queue = self.quotas.config().queues.get(cluster_queue);
        let groups = queue.into_iter().flat_map(|queue| &queue.member.groups);
        let listed: Vec<&FlavorQuotas> = groups.flat_map(|group| &group.flavors).collect();
        let unlisted = unlisted_flavors(tally, &listed);
        let flavors: Vec<Value> = listed.into_iter().chain(&unlisted).map(flavor).collect();
        // A job gets its quota and its nodes in one step, so all that is reserved is also used.
        let mut status = json!({
            "pendingWorkloads": tally.waiting.workloads,
            "reservingWorkloads": tally.running.workloads,
            "admittedWorkloads": tally.running.workloads,
            "flavorsReservation": flavors,
            "flavorsUsage": flavors,
        });

        // Kueue has no such fields, so only a queue with arrays shows them.
        if tally.waiting.indexes + tally.running.indexes > 0 {
            status["pendingIndexes"] = tally.waiting.indexes.into();
            status["admittedIndexes"] = tally.running.indexes.into();
        }
        status
    }

    fn fair_sharing(&self, member: Option<QueueId>) -> Value {
        let share = member.map_or(0, |member| self.quotas.share(member));
        json!({"weightedShare": share.div_ceil(1000)})
    }
}

/// Quotas of 0 for the flavors in which jobs still run although their queue does not list them.
fn unlisted_flavors(tally: &Tally, listed: &[&FlavorQuotas]) -> Vec<FlavorQuotas> {
    let mut unlisted: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for ((flavor, resource), used) in &tally.usage {
        if *used > 0 && listed.iter().all(|quotas| quotas.flavor != *flavor) {
            unlisted.entry(flavor.clone()).or_default().insert(resource.clone(), Quota::default());
        }
    }
    unlisted.into_iter().map(|(flavor, quotas)| FlavorQuotas { flavor, quotas }).collect()
}

/// The `Active` condition of a queue. `problem` is the reason and the message if it is inactive.
fn conditions(queue: &Value, problem: Option<(&str, String)>) -> Value {
    let status = ConditionStatus::from(problem.is_none());
    let (reason, message) = problem.unwrap_or(("Ready", "Can admit new workloads".to_owned()));
    json!([{
        "type": "Active",
        "status": status,
        "reason": reason,
        "message": message,
        "observedGeneration": queue.meta(MetaField::Generation),
        "lastTransitionTime": queue.meta(MetaField::CreationTimestamp),
    }])
}

/// Formats thousandths of a resource's base unit as an exact quantity.
pub(super) fn quantity(resource: &ResourceName, thousandths: u128) -> String {
    match thousandths % 1000 {
        0 => resource.quantity(u64::try_from(thousandths / 1000).unwrap_or(u64::MAX)),
        _ => format!("{thousandths}m"),
    }
}
