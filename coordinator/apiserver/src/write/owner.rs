//! Decides whether an update makes its author the owner of a job or an object.
//!
//! A job runs with its owner's rights, so whoever changes what it runs takes it over. Suspending,
//! resuming, scaling and moving it leave the owner as it is.

use std::collections::BTreeMap;

use muster_kinds::notebooks::NotebookPod;
use muster_kinds::pipelines::RECURRING;
use muster_kinds::{PRIORITY_CLASS_LABEL, QUEUE_LABEL};
use muster_model::{GangSpec, PodSpec, Resources, RoleSpec, UserName};
use muster_state::{PutObject, State};
use serde_json::Value;

use crate::access::is_notebook_user;

/// The fields of experiments, pipeline runs and recurring runs that control only when and how often
/// they start jobs. `displayName` is not among them, because commands can contain it.
const CONTROL_FIELDS: [&str; 14] = [
    "archived",
    "cron",
    "description",
    "disabled",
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
    work(old) != work(new) || (new["kind"] == "Notebook" && pod_metadata(old) != pod_metadata(new))
}

/// The labels and annotations that a notebook passes to its pod, where they select PodDefaults and
/// can be read into variables.
fn pod_metadata(notebook: &Value) -> Value {
    let mut metadata = NotebookPod::of(notebook).template["metadata"].take();
    if let Some(labels) = metadata["labels"].as_object_mut() {
        labels.remove(QUEUE_LABEL);
        labels.remove(PRIORITY_CLASS_LABEL);
    }
    metadata
}

/// Returns a warning if a notebook submits something in its own name instead of its owner's.
pub(super) fn notebook_warning(user: &UserName) -> Option<String> {
    is_notebook_user(&user.0).then(|| {
        format!(
            "this belongs to {user} and not to the notebook's owner, because other users can run \
             programs in the notebook; a notebook that is started as its owner's own account \
             (`muster account map`) on a node that isolates users acts for its owner"
        )
    })
}

/// Whether a write resumes a recurring run that was suspended when its owner was removed. Its new
/// runs have to count against somebody's limits.
pub(super) fn resumes_for_removed_owner(state: &State, put: &PutObject) -> bool {
    if put.key.resource != RECURRING {
        return false;
    }
    let owner = state.tables().objects.get(&put.key).and_then(|old| old.owner.as_ref());
    let new: Value = serde_json::from_str(&put.json).unwrap_or_default();
    owner.is_some_and(|owner| state.people().is_removed(owner)) && new["spec"]["disabled"] != true
}

/// The fields of an object's spec and Muster's annotations, from which its controller derives jobs.
fn work(manifest: &Value) -> BTreeMap<&String, &Value> {
    let spec = manifest["spec"].as_object().into_iter().flatten();
    let annotations = manifest["metadata"]["annotations"].as_object().into_iter().flatten();
    let spec = spec.filter(|(name, _)| !CONTROL_FIELDS.contains(&name.as_str()));
    spec.chain(annotations.filter(|(name, _)| name.starts_with("muster.dev/"))).collect()
}
