//! Jobs that compete for a made-up resource, `example.com/slot`.

use std::fs;

use muster_tests::{Instance, Job, Role, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

/// The priority class of [`urgent`], and no minimum run time for its victims.
const PREEMPTION: &str = "\
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: urgent}
value: 1000
---
apiVersion: muster.dev/v1
kind: SchedulerConfig
metadata: {name: default}
spec: {minRunTime: 0s}
";

/// Restarts an agent with `count` slots.
pub(crate) fn offer_slots(agent: &mut Instance, count: u32) {
    agent.stop(Role::Agent);
    agent.flags.extend(["--capacity".into(), format!("example.com/slot={count}")]);
    agent.start(Role::Agent);
    until("the node has its slots", || {
        agent
            .muster(&["get", "nodes", "-o", "json"])
            .stdout
            .contains("example.com/slot")
            .then_some(())
    });
}

pub(crate) fn allow_preemption(instance: &Instance) {
    instance.apply("preemption.yaml", PREEMPTION).ok();
}

/// Makes each replica of a job request `count` slots.
pub(crate) fn with_slots(job: Job, count: u32) -> Job {
    job.each_template(|template| {
        template["spec"]["containers"][0]["resources"] =
            json!({"limits": {"example.com/slot": count}});
    })
}

pub(crate) fn urgent(job: Job) -> Job {
    job.each_template(|template| template["spec"]["priorityClassName"] = "urgent".into())
}

/// Returns a job with one replica that holds `count` slots until [`release`] lets it succeed.
pub(crate) fn holder(instance: &Instance, name: &str, count: u32) -> Job {
    let gate = instance.data().join(format!("release-{name}"));
    // In a manifest, `$$` stands for `$`.
    let script =
        format!("echo $$$$ > {0}.pid; until [ -e {0} ]; do sleep 0.1; done", gate.display());
    with_slots(Job::shell(name, 0, &script), count)
}

pub(crate) fn release(instance: &Instance, name: &str) {
    fs::write(instance.data().join(format!("release-{name}")), "")
        .expect("the file system is writable");
}

/// Kills the program of a [`holder`].
pub(crate) fn kill_holder(instance: &Instance, name: &str) {
    let file = instance.data().join(format!("release-{name}.pid"));
    let pid =
        until("it has written its pid", || fs::read_to_string(&file).ok()?.trim().parse().ok());
    kill_process(Pid::from_raw(pid).expect("a pid"), Signal::KILL).expect("it runs");
}

pub(crate) fn submit(instance: &Instance, job: Job) {
    instance.submit(job).ok();
}
