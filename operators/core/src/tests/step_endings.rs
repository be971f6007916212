//! When a step and a job with steps have ended, and what is reported about unfinished work.

use muster_kinds::rfc3339;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::operator::Operator;
use super::steps::{
    DATA, NODES, UPLOAD, exit, job, operator_of, running, runtime, started, step, three_steps,
};
use crate::Grace;

/// The runtime of three steps, one of which has a second container.
fn with_second_container(step: usize) -> Value {
    let mut runtime = three_steps();
    let job = &mut runtime["spec"]["template"]["spec"]["replicatedJobs"][step]["template"];
    let containers = job["spec"]["template"]["spec"]["containers"].as_array_mut().unwrap();
    containers.push(json!({"name": "second", "image": "image"}));
    runtime
}

/// Lets the first container of a pod succeed. The second one runs, or ends with a code.
fn finish_first_container(cluster: &mut Cluster, pod: &str, second: Option<u8>) {
    let now = rfc3339(cluster.now);
    let ended = |code: u8| json!({"terminated": {"exitCode": code, "finishedAt": now}});
    let second = second.map_or(json!({"running": {}}), ended);
    cluster.edit_pod(pod, |pod| {
        let first = &pod["spec"]["containers"][0]["name"];
        pod["status"]["containerStatuses"] =
            json!([{"name": first, "state": ended(0)}, {"name": "second", "state": second}]);
    });
}

/// A job that was started as one gang, and the operator that takes it over.
fn started_as_one_gang(runtime: Value) -> (Cluster, Operator) {
    let mut cluster = Cluster::new();
    let mut released = operator_of(runtime.clone());
    released.ignores_steps = true;
    cluster.put_job(job());
    released.run(&mut cluster);

    let mut operator = operator_of(runtime);
    operator.run(&mut cluster);
    (cluster, operator)
}

#[test]
fn an_initializer_has_succeeded_only_when_all_of_its_containers_have() {
    let (mut cluster, mut operator) = started(with_second_container(0));
    finish_first_container(&mut cluster, DATA, None);
    operator.run(&mut cluster);
    assert_eq!(operator.warnings("WaitingForContainer"), [""; 0]);
    cluster.pass(3600);
    operator.run(&mut cluster);
    assert_eq!(running(&cluster), [DATA]);
    assert!(operator.warnings("WaitingForContainer")[0].contains("waits for container second"));

    for _ in 0..2 {
        cluster.pass(60);
        finish_first_container(&mut cluster, DATA, Some(1));
        operator.run(&mut cluster);
    }
    assert_eq!(cluster.state("j")["type"], "Failed");
    assert_eq!(cluster.pod_names(), [DATA]);
}

#[test]
fn the_end_of_a_native_sidecar_is_no_failure_of_an_initializer() {
    let mut runtime = three_steps();
    let job = &mut runtime["spec"]["template"]["spec"]["replicatedJobs"][0]["template"];
    job["spec"]["backoffLimit"] = json!(0);
    job["spec"]["template"]["spec"]["initContainers"] =
        json!([{"name": "proxy", "image": "image", "restartPolicy": "Always"}]);
    let (mut cluster, mut operator) = started(runtime);

    let ended = json!({"terminated": {"exitCode": 143, "finishedAt": rfc3339(cluster.now)}});
    cluster.edit_pod(DATA, |pod| {
        pod["status"]["initContainerStatuses"] = json!([{"name": "proxy", "state": ended}]);
    });
    operator.run(&mut cluster);
    exit(&mut cluster, &mut operator, &[DATA], 0);
    assert_eq!(running(&cluster), NODES);
}

#[test]
fn a_later_step_waits_for_the_grace_period_of_a_container_beside_the_trainer() {
    let (mut cluster, mut operator) = started(with_second_container(1));
    exit(&mut cluster, &mut operator, &[DATA], 0);
    finish_first_container(&mut cluster, NODES[0], None);
    exit(&mut cluster, &mut operator, &NODES[1..], 0);
    assert_eq!(running(&cluster), NODES[..1]);

    cluster.pass(15);
    operator.run(&mut cluster);
    assert_eq!(running(&cluster), [UPLOAD]);
    assert_eq!(operator.warnings("ContainerStopped").len(), 1);
}

#[test]
fn a_later_step_that_does_not_run_is_reported() {
    let mut runtime = three_steps();
    runtime["spec"]["template"]["spec"]["successPolicy"] =
        json!({"operator": "All", "targetReplicatedJobs": ["node"]});
    let (mut cluster, mut operator) = started(runtime);
    exit(&mut cluster, &mut operator, &[DATA], 0);
    exit(&mut cluster, &mut operator, &NODES, 0);
    assert_eq!(cluster.state("j")["type"], "Complete");
    assert!(operator.warnings("StepSkipped")[0].starts_with("Step upload has not finished"));

    let (_, operator) = started_as_one_gang(three_steps());
    assert!(operator.warnings("StepSkipped")[0].contains("step upload does not run"));
}

#[test]
fn a_step_that_awaits_only_the_end_of_an_initializer_runs_beside_the_training() {
    let (mut cluster, mut operator) = started(runtime(&[
        step("data", &[]),
        step("node", &["data:Complete"]),
        step("board", &["data:Complete", "node:Ready"]),
    ]));
    exit(&mut cluster, &mut operator, &[DATA], 0);
    exit(&mut cluster, &mut operator, &NODES, 0);
    assert!(operator.warnings("WaitingForStep")[0].contains("waits for step board"));
}

#[test]
fn a_job_says_that_it_waits_for_a_step_beside_the_training() {
    let (mut cluster, mut operator) = started(runtime(&[step("node", &[]), step("board", &[])]));
    assert_eq!(operator.warnings("WaitingForStep"), [""; 0]);
    exit(&mut cluster, &mut operator, &NODES, 0);
    assert!(operator.warnings("WaitingForStep")[0].contains("waits for step board"));

    exit(&mut cluster, &mut operator, &["j-board-0-0"], 0);
    assert_eq!(cluster.state("j")["type"], "Complete");
}

#[test]
fn a_job_that_was_started_as_one_gang_still_ends_with_its_training_after_a_restart() {
    let (mut cluster, mut operator) =
        started_as_one_gang(runtime(&[step("node", &[]), step("board", &[])]));
    cluster.delete_pod(NODES[0], Grace::Whole);
    exit(&mut cluster, &mut operator, &[], 0);
    assert_eq!(running(&cluster), ["j-board-0-0", NODES[0], NODES[1]]);

    exit(&mut cluster, &mut operator, &NODES, 0);
    assert_eq!(cluster.state("j")["type"], "Complete");
}
