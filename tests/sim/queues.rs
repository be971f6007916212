//! The queues and priority classes of runs in which jobs compete for GPUs.

use muster_model::{GangSpec, ObjectKey, ResourceName, Uid};
use muster_state::PutObject;

use crate::rng::Rng;

/// The GPUs of each machine. The smallest size of every gang fits into them, and into each queue.
pub(crate) const GPUS_PER_MACHINE: u64 = 4;
/// The names of the queues, which form one cohort.
pub(crate) const QUEUES: [&str; 2] = ["red", "blue"];
pub(crate) const NOMINAL_QUOTA: u64 = 4;
pub(crate) const BORROWING_LIMIT: u64 = 2;

const PRIORITY_CLASSES: [(&str, i32); 2] = [("high", 100), ("low", -100)];

fn object(resource: &str, namespace: &str, name: &str, fields: &str) -> PutObject {
    PutObject::new(
        ObjectKey { resource: resource.into(), namespace: namespace.into(), name: name.into() },
        Uid(format!("{resource}/{name}")),
        format!(r#"{{"metadata": {{"name": "{name}"}}, {fields}}}"#),
    )
}

/// The objects that the operator creates.
pub(crate) fn configuration() -> Vec<PutObject> {
    let mut objects = vec![
        object("schedulerconfigs.muster.dev", "", "default", r#""spec": {"minRunTime": "1s"}"#),
        object("resourceflavors.kueue.x-k8s.io", "", "any", r#""spec": {}"#),
    ];
    for (name, value) in PRIORITY_CLASSES {
        let fields = format!(r#""value": {value}"#);
        objects.push(object("priorityclasses.scheduling.k8s.io", "", name, &fields));
    }
    let cluster_queue = format!(
        r#""spec": {{
            "cohortName": "all",
            "namespaceSelector": {{}},
            "preemption": {{"withinClusterQueue": "LowerPriority", "reclaimWithinCohort": "Any"}},
            "resourceGroups": [{{
                "coveredResources": ["nvidia.com/gpu"],
                "flavors": [{{"name": "any", "resources": [
                    {{"name": "nvidia.com/gpu", "nominalQuota": {NOMINAL_QUOTA}, "borrowingLimit": {BORROWING_LIMIT}}}
                ]}}]
            }}]
        }}"#
    );
    for name in QUEUES {
        objects.push(object("clusterqueues.kueue.x-k8s.io", "", name, &cluster_queue));
        let local_queue = format!(r#""spec": {{"clusterQueue": "{name}"}}"#);
        objects.push(object("localqueues.kueue.x-k8s.io", "default", name, &local_queue));
    }
    objects
}

/// Gives each replica of a gang a GPU, and the gang a random queue and priority.
pub(crate) fn compete(gang: &mut GangSpec, rng: &mut Rng) {
    for role in &mut gang.roles {
        role.pod.containers[0].requests.set(ResourceName::nvidia_gpu(), 1);
    }
    let policy = &mut gang.scheduling;
    let queue = rng.pick(&QUEUES);
    policy.queue = if rng.hits(8000) { queue.map(String::from) } else { None };
    let class = rng.pick(&PRIORITY_CLASSES).map(|(name, _)| name.to_owned());
    policy.priority_class = if rng.hits(7000) { class } else { None };
    policy.preemptible = rng.hits(2000);
}
