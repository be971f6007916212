//! What the benchmarks of the scheduler share.

#![allow(dead_code, reason = "each benchmark uses a part of this module")]

use std::collections::BTreeMap;
use std::time::Duration;

use muster_model::{
    Attempt, Demand, JobId, JobView, Millis, Namespace, NodeId, NodeName, NodeRules, NodeView,
    Resources, RoleName, RoleView, Saving, SchedulingPolicy, Timestamp, UserName,
};
use rustix::time::{ClockId, clock_gettime};

/// Whether cargo asked for a measurement and not for a test.
pub(crate) fn is_measurement() -> bool {
    std::env::args().any(|argument| argument == "--bench")
}

/// The CPU time of this thread, which other load on the machine hardly changes.
pub(crate) fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

pub(crate) fn gpus(count: u64) -> Resources {
    Resources::new().with("nvidia.com/gpu", count)
}

pub(crate) fn node(id: u32, gpu_count: u64) -> NodeView {
    NodeView {
        id: NodeId(id),
        name: NodeName::new(format!("node-{id}")).expect("a valid name"),
        labels: BTreeMap::new(),
        capacity: gpus(gpu_count),
        usable: true,
        cordoned: false,
        taints: Vec::new(),
    }
}

pub(crate) fn role(replicas: u32, request: Resources) -> RoleView {
    RoleView {
        name: RoleName("Worker".into()),
        replicas,
        request,
        gpu_share: 0,
        rules: NodeRules::default(),
        spread: false,
        topology: None,
    }
}

/// A waiting gang whose replicas have `gpu_count` GPUs each.
pub(crate) fn job(id: u64, user: &str, replicas: u32, gpu_count: u64) -> JobView {
    JobView {
        id: JobId(id),
        attempt: Attempt(0),
        namespace: Namespace::new("default").expect("a valid name"),
        user: UserName(user.into()),
        submitted: Timestamp(id),
        policy: SchedulingPolicy::default(),
        roles: vec![role(replicas, gpus(gpu_count))],
        optional: 0,
        demand: Demand::Gang,
        placed: Vec::new(),
        admission: None,
        is_releasing: false,
        time_limit: None,
        earlier_run_time: Millis(0),
        saving: Saving::Unknown,
        nomination: None,
    }
}
