//! Fits the jobs of a trace and a configuration to each other.

use std::collections::BTreeSet;

use muster_model::queues::{DEFAULT_QUEUE, Flavor, LocalQueue, PriorityClass, SchedulerConfig};
use muster_model::{Namespace, SchedulingPolicy};

use super::TraceJob;

const MAX_NAMESPACE_LENGTH: usize = 63;

/// Adds a class for each priority of the trace. The nodes of a replay are all equal and have only
/// GPUs, so flavors select none of them and need no definition, and nothing is kept for free GPUs.
pub(super) fn adapt(config: &mut SchedulerConfig, trace: &[&TraceJob]) {
    let groups = config.queues.values().flat_map(|queue| &queue.member.groups);
    let quotas = groups.flat_map(|group| &group.flavors);
    config.flavors = quotas.map(|quotas| (quotas.flavor.clone(), Flavor::default())).collect();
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

/// The namespace that stands for a team. Slurm's accounts may have characters that it cannot.
pub fn namespace_of_team(team: &str) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = team.chars().map(valid).take(MAX_NAMESPACE_LENGTH).collect();
    name.trim_matches('-').to_owned()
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
    let team = namespace_of_team(&job.team);
    let own = all().filter(|(namespace, _)| **namespace == team);
    let found = own
        .min_by_key(|(_, (name, local))| (!leads_to(local, &job.queue), *name != DEFAULT_QUEUE))
        .or_else(|| all().find(|(_, (_, local))| leads_to(local, &job.queue)))
        .or_else(|| {
            [&job.team, &team].into_iter().find_map(|team| {
                all().find(|(_, (name, local))| leads_to(local, team) || *name == team)
            })
        });
    let policy = SchedulingPolicy {
        queue: found.map(|(_, (name, _))| name.clone()),
        workload_priority_class: (job.priority != 0).then(|| class_name(job.priority)),
        ..SchedulingPolicy::default()
    };
    (Namespace::new(found.map_or(team.as_str(), |(namespace, _)| namespace)).ok(), policy)
}
