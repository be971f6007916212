//! Fits the jobs of a trace and a configuration to each other.

use std::collections::BTreeSet;

use muster_model::queues::{DEFAULT_QUEUE, Flavor, LocalQueue, PriorityClass, SchedulerConfig};
use muster_model::{Namespace, SchedulingPolicy};

use super::TraceJob;

/// Adds a class for each priority of the trace. The nodes of a replay are all equal and have only
/// GPUs, so flavors select none of them and nothing is kept for free GPUs.
pub(super) fn adapt(config: &mut SchedulerConfig, trace: &[&TraceJob]) {
    config.flavors.values_mut().for_each(|flavor| *flavor = Flavor::default());
    config.gpu_headroom = Default::default();
    let priorities: BTreeSet<i32> = trace.iter().map(|job| job.priority).collect();
    for value in priorities.into_iter().filter(|value| *value != 0) {
        let class = PriorityClass { value, ..PriorityClass::default() };
        config.workload_priority_classes.insert(class_name(value), class);
    }
}

/// No object can have this name.
fn class_name(priority: i32) -> String {
    format!("priority {priority}")
}

/// A job waits in its team's LocalQueue, or else in the ClusterQueue that the trace names, or else
/// in one that has its team's name.
pub(super) fn namespace_and_policy(
    config: &SchedulerConfig,
    job: &TraceJob,
) -> (Option<Namespace>, SchedulingPolicy) {
    let all = || {
        let namespaces = config.local_queues.iter();
        namespaces
            .flat_map(|(namespace, queues)| queues.iter().map(move |queue| (namespace, queue)))
    };
    let leads_to = |local: &LocalQueue, name: &str| local.queue.0 == name;
    let own = all().filter(|(namespace, _)| **namespace == job.team);
    let found = own
        .min_by_key(|(_, (name, local))| (!leads_to(local, &job.queue), *name != DEFAULT_QUEUE))
        .or_else(|| all().find(|(_, (_, local))| leads_to(local, &job.queue)))
        .or_else(|| {
            all().find(|(_, (name, local))| leads_to(local, &job.team) || **name == job.team)
        });
    let policy = SchedulingPolicy {
        queue: found.map(|(_, (name, _))| name.clone()),
        workload_priority_class: (job.priority != 0).then(|| class_name(job.priority)),
        ..SchedulingPolicy::default()
    };
    (Namespace::new(found.map_or(job.team.as_str(), |(namespace, _)| namespace)).ok(), policy)
}
