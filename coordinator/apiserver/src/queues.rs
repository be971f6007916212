//! What the queues hold and who waits in them. None of this is stored: it is computed from the
//! jobs.

mod capacity;
mod status;
mod workload;

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::Resource;
use muster_kinds::queues::{
    CLUSTER_QUEUES, COHORTS, CONFIG_RESOURCES, LOCAL_QUEUES, QueueRow, update_config,
};
use muster_model::queues::{FlavorName, QueueName, SchedulerConfig};
use muster_model::{JobId, ObjectKey, ResourceName};
use muster_scheduler::quotas::{QuotaClaim, Quotas};
use muster_state::State;
use serde_json::Value;

use crate::objects::stored_object;

pub use capacity::capacity;
pub(crate) use capacity::{gpu_models, overuse};
pub use workload::workload_object;

/// The resources whose status depends on jobs.
const RESOURCES_WITH_STATUS: [&str; 3] = [CLUSTER_QUEUES, LOCAL_QUEUES, COHORTS];

/// The usage and the number of jobs of every queue.
#[derive(Debug, Default)]
pub struct Overview {
    quotas: Quotas,
    jobs: BTreeMap<JobId, Vec<CountedJob>>,
    tallies: BTreeMap<ObjectKey, Tally>,
}

/// What a job adds to its queues. An array has one for its waiting indexes, and one for each
/// admission of the others.
#[derive(Debug, PartialEq)]
struct CountedJob {
    /// Its ClusterQueue and its LocalQueue.
    queues: Vec<ObjectKey>,
    /// What it holds, or `None` if it waits.
    claim: Option<QuotaClaim>,
    count: Count,
}

/// An array is one workload, as a Job is in Kueue. Its indexes are counted beside that.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
struct Count {
    workloads: u64,
    indexes: u64,
}

#[derive(Debug, Default)]
struct Tally {
    waiting: Count,
    running: Count,
    /// In thousandths of each resource's base unit.
    usage: BTreeMap<(FlavorName, ResourceName), u128>,
}

impl Overview {
    /// Counts all jobs.
    pub fn of(state: &State) -> Self {
        let mut config = SchedulerConfig::default();
        for (key, object) in CONFIG_RESOURCES.iter().flat_map(|resource| state.objects_of(resource))
        {
            update_config(&mut config, key, Some(&object.json));
        }
        Self::with_config(state, config)
    }

    fn with_config(state: &State, config: SchedulerConfig) -> Self {
        let mut overview = Self { quotas: Quotas::new(config), ..Self::default() };
        overview.recount(state, state.tables().gangs.iter().map(|(id, _)| *id));
        overview
    }

    /// Whether the objects of a resource get their status from an overview.
    pub fn has_status(resource: Resource) -> bool {
        RESOURCES_WITH_STATUS.contains(&resource.info().qualified().as_str())
    }

    /// Follows the changes of these objects and jobs, and returns the objects whose status may
    /// differ.
    pub(crate) fn update(
        &mut self,
        state: &State,
        objects: &BTreeSet<ObjectKey>,
        jobs: impl IntoIterator<Item = JobId>,
    ) -> BTreeSet<ObjectKey> {
        if objects.iter().any(is_config) {
            let mut config = self.quotas.config().clone();
            if apply_objects(&mut config, state, objects) {
                *self = Self::with_config(state, config);
                let all =
                    RESOURCES_WITH_STATUS.iter().flat_map(|resource| state.objects_of(resource));
                return all.map(|(key, _)| key.clone()).collect();
            }
        }
        let mut changed = self.recount(state, jobs);
        if !changed.is_empty() {
            changed.extend(state.objects_of(COHORTS).map(|(key, _)| key.clone()));
        }
        changed
    }

    fn recount(
        &mut self,
        state: &State,
        jobs: impl IntoIterator<Item = JobId>,
    ) -> BTreeSet<ObjectKey> {
        let mut changed = BTreeSet::new();
        if !self.quotas.config().has_queues() {
            return changed;
        }
        for id in jobs {
            let new = self.counted_job(state, id);
            if self.jobs.get(&id).map_or(new.is_empty(), |old| *old == new) {
                continue;
            }
            for old in self.jobs.remove(&id).into_iter().flatten() {
                self.count(&old, false);
                changed.extend(old.queues);
            }
            for part in &new {
                self.count(part, true);
                changed.extend(part.queues.iter().cloned());
            }
            if !new.is_empty() {
                self.jobs.insert(id, new);
            }
        }
        changed
    }

    fn counted_job(&self, state: &State, id: JobId) -> Vec<CountedJob> {
        let Some(job) = state.job_view(id) else { return Vec::new() };
        let config = self.quotas.config();
        let local = config.local_queue(&job.policy, &job.namespace).ok().flatten();
        let queues = |queue: Option<&QueueName>| -> Vec<ObjectKey> {
            let local = local.filter(|(_, local)| queue.is_none_or(|queue| *queue == local.queue));
            let local = local.map(|(name, _)| ObjectKey {
                resource: LOCAL_QUEUES.to_owned(),
                namespace: job.namespace.to_string(),
                name: name.clone(),
            });
            queue.map(cluster_queue_key).into_iter().chain(local).collect()
        };

        let is_array = job.policy.array.is_some();
        let held = self.quotas.held_claims(&job, |node| Some(state.node(node)?.all_labels()));
        let mut parts: Vec<CountedJob> = Vec::new();
        for (index, claim) in held.claims.into_iter().enumerate() {
            let indexes = match &held.by_replica[..] {
                _ if !is_array => 0,
                [] => job.placed.len(),
                by_replica => by_replica.iter().filter(|other| **other == index).count(),
            };
            let queues = queues(claim.assignment.queue.map(|queue| self.quotas.queue_name(queue)));
            let is_counted = parts.iter().any(|part| part.queues == queues);
            let count = Count { workloads: (!is_counted).into(), indexes: indexes as u64 };
            parts.push(CountedJob { queues, claim: Some(claim), count });
        }

        let is_waiting = job.placed.is_empty() && state.is_pending(id);
        let count = Count { workloads: is_waiting.into(), indexes: job.indexes.waiting.into() };
        let queue = local.map(|(_, local)| &local.queue);
        let queues = queues(queue.filter(|name| config.queues.contains_key(name)));
        parts.push(CountedJob { queues, claim: None, count });
        parts.retain(|part| part.count != Count::default() && !part.queues.is_empty());
        parts
    }

    /// Adds a job to its queues, or subtracts it.
    fn count(&mut self, job: &CountedJob, is_added: bool) {
        for key in &job.queues {
            let tally = self.tallies.entry(key.clone()).or_default();
            let count = if job.claim.is_some() { &mut tally.running } else { &mut tally.waiting };
            if is_added {
                count.workloads += job.count.workloads;
                count.indexes += job.count.indexes;
            } else {
                count.workloads -= job.count.workloads;
                count.indexes -= job.count.indexes;
            }

            for pool in job.claim.iter().flat_map(|claim| self.quotas.amounts(claim)) {
                let usage =
                    tally.usage.entry((pool.flavor.clone(), pool.resource.clone())).or_default();
                *usage = if is_added { *usage + pool.amount } else { *usage - pool.amount };
            }
        }
        match &job.claim {
            Some(claim) if is_added => self.quotas.charge(claim),
            Some(claim) => self.quotas.release(claim),
            None => {}
        }
    }

    /// Summarizes every ClusterQueue of the state for which the overview was made.
    pub fn rows(&self, state: &State) -> Vec<QueueRow> {
        let objects = |resource: &str| -> Vec<Value> {
            let render = |key: &ObjectKey| {
                let mut object = stored_object(state, Resource::stored_as(resource)?, key)?;
                self.add_status(key, &mut object);
                Some(object)
            };
            state.objects_of(resource).filter_map(|(key, _)| render(key)).collect()
        };
        QueueRow::all(&objects(CLUSTER_QUEUES), &objects(LOCAL_QUEUES))
    }
}

fn cluster_queue_key(name: &QueueName) -> ObjectKey {
    ObjectKey {
        resource: CLUSTER_QUEUES.to_owned(),
        namespace: String::new(),
        name: name.0.clone(),
    }
}

/// Whether an object is part of the scheduler's configuration.
pub(crate) fn is_config(key: &ObjectKey) -> bool {
    CONFIG_RESOURCES.contains(&key.resource.as_str())
}

/// Applies the current versions of these objects, and returns whether the configuration has
/// changed.
pub(crate) fn apply_objects<'k>(
    config: &mut SchedulerConfig,
    state: &State,
    keys: impl IntoIterator<Item = &'k ObjectKey>,
) -> bool {
    let mut has_changed = false;
    for key in keys {
        let object = state.tables().objects.get(key);
        has_changed |= update_config(config, key, object.map(|object| object.json.as_str()));
    }
    has_changed
}
