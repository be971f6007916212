//! Decides whether an update makes its author the owner of a job or an object.
//!
//! A job runs with its owner's rights, so whoever changes what it runs takes it over. Suspending,
//! resuming, scaling and moving it leave the owner as it is.

use std::collections::BTreeMap;

use muster_model::{GangSpec, PodSpec, Resources, RoleSpec};
use serde_json::Value;

/// The fields of experiments, pipeline runs and recurring runs that control only when and how often
/// they start jobs.
const CONTROL_FIELDS: [&str; 15] = [
    "archived",
    "cron",
    "description",
    "disabled",
    "displayName",
    "endTime",
    "intervalSeconds",
    "maxConcurrency",
    "maxFailedTrialCount",
    "maxTrialCount",
    "noCatchup",
    "parallelTrialCount",
    "retries",
    "startTime",
    "terminate",
];

/// Whether two gangs differ in more than their size, resources, placement and policies.
pub(super) fn changes_programs(old: &GangSpec, new: &GangSpec) -> bool {
    let programs = |spec: &GangSpec| -> Vec<RoleSpec> {
        spec.gangs().flat_map(|gang| &gang.roles).map(program).collect()
    };
    old.main_gang().metrics != new.main_gang().metrics || programs(old) != programs(new)
}

/// Clears the fields of a role that do not affect what it runs.
fn program(role: &RoleSpec) -> RoleSpec {
    let PodSpec { labels, node_selector, node_affinity, tolerations, .. } = PodSpec::default();
    let mut pod = PodSpec { labels, node_selector, node_affinity, tolerations, ..role.pod.clone() };
    for container in pod.init_containers.iter_mut().chain(&mut pod.containers) {
        (container.requests, container.limits) = (Resources::new(), Resources::new());
    }
    RoleSpec { replicas: 0, pod, ..role.clone() }
}

/// Whether two versions of an object may make its controller run different programs.
pub(super) fn changes_work(old: &Value, new: &Value) -> bool {
    work(old) != work(new)
}

/// The fields of an object's spec and Muster's annotations, from which its controller derives jobs.
fn work(manifest: &Value) -> BTreeMap<&String, &Value> {
    let spec = manifest["spec"].as_object().into_iter().flatten();
    let annotations = manifest["metadata"]["annotations"].as_object().into_iter().flatten();
    let spec = spec.filter(|(name, _)| !CONTROL_FIELDS.contains(&name.as_str()));
    spec.chain(annotations.filter(|(name, _)| name.starts_with("muster.dev/"))).collect()
}
