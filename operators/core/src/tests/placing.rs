//! Gangs that compete for nodes under a scheduler that knows nothing of gangs.

use serde_json::{Value, json};

use super::cluster::Cluster;
use super::operator::Operator;
use super::{manifest, pytorch, replicas};
use crate::ledger::Phase;

fn in_pool(mut job: Value, pool: &str) -> Value {
    for spec in job["spec"]["pytorchReplicaSpecs"].as_object_mut().unwrap().values_mut() {
        spec["template"]["spec"]["nodeSelector"] = json!({"pool": pool});
    }
    job
}

/// Two gangs of three pods, each of which has two of the four places.
fn half_placed(jobs: [Value; 2]) -> (Cluster, Operator) {
    let mut cluster = Cluster::new();
    let mut operator = Operator::default();
    cluster.capacity = 4;
    for job in jobs {
        cluster.put_job(job);
    }
    operator.settle(&mut cluster);
    for pod in ["a-master-0", "b-master-0", "a-worker-0", "b-worker-0"] {
        cluster.advance(pod);
    }
    operator.run(&mut cluster);
    (cluster, operator)
}

fn running_jobs(cluster: &Cluster) -> Vec<&str> {
    let jobs = cluster.jobs.keys().map(String::as_str);
    jobs.filter(|job| cluster.state(job)["type"] == "Running").collect()
}

#[test]
fn complete_gangs_are_released_at_once_and_those_without_nodes_keep_their_pods() {
    let mut cluster = Cluster::new();
    let mut operator = Operator::default();
    cluster.capacity = 0;
    for name in ["a", "b", "c"] {
        cluster.put_job(pytorch(name, 1));
    }
    operator.run(&mut cluster);
    let pods = cluster.current().pods.clone();
    assert!(pods.len() == 6 && pods.values().all(|pod| pod.is_unschedulable()));
    let message = cluster.state("c")["message"].as_str().unwrap();
    assert!(message.ends_with("Pod c-master-0 does not start. Unschedulable"), "{message}");

    cluster.pass(3600);
    operator.run(&mut cluster);
    assert_eq!(cluster.current().pods, pods);
}

#[test]
fn of_two_half_placed_gangs_one_gives_way_and_runs_after_the_other() {
    let (mut cluster, mut operator) = half_placed([pytorch("a", 2), pytorch("b", 2)]);
    cluster.pass(29);
    operator.run(&mut cluster);
    assert_eq!(running_jobs(&cluster), [""; 0]);

    cluster.pass(1);
    operator.run(&mut cluster);
    assert_eq!(running_jobs(&cluster), ["b"]);
    assert_eq!(cluster.current().jobs["b"].ledger.as_ref().unwrap().generation.0, 1);

    cluster.edit_job("b", |job| job["spec"]["runPolicy"] = json!({"cleanPodPolicy": "All"}));
    cluster.exit("b-master-0", 0, "");
    cluster.pass(30);
    operator.run(&mut cluster);
    assert_eq!(running_jobs(&cluster), ["a"]);
    assert_eq!(cluster.current().jobs["a"].ledger.as_ref().unwrap().restarts, 0);
}

#[test]
fn gangs_that_give_way_to_the_same_gang_return_at_different_times() {
    let (mut cluster, mut operator) = half_placed([pytorch("a", 2), pytorch("b", 2)]);
    cluster.put_job(pytorch("c", 9));
    operator.run(&mut cluster);
    cluster.pass(30);
    operator.run(&mut cluster);

    let phase = |job: &str| cluster.current().jobs[job].ledger.clone().unwrap().phase;
    let phases = [phase("a"), phase("b")];
    assert!(phases.iter().all(|phase| matches!(phase, Phase::Waiting { .. })), "{phases:?}");
    assert_ne!(phases[0], phases[1]);
}

#[test]
fn a_gang_does_not_give_way_to_one_of_lower_priority() {
    let mut urgent = pytorch("a", 2);
    urgent["spec"]["pytorchReplicaSpecs"]["Worker"]["template"]["spec"]["priority"] = json!(10);
    let (mut cluster, mut operator) = half_placed([urgent, pytorch("b", 2)]);
    cluster.pass(30);
    operator.run(&mut cluster);
    assert_eq!(running_jobs(&cluster), ["a"]);
}

#[test]
fn half_placed_gangs_of_different_pools_keep_their_pods() {
    let jobs = [in_pool(pytorch("a", 2), "small"), in_pool(pytorch("b", 2), "large")];
    let (mut cluster, mut operator) = half_placed(jobs);
    let pods = cluster.current().pods.clone();
    cluster.pass(3600);
    operator.run(&mut cluster);
    assert_eq!(cluster.current().pods, pods);
}

#[test]
fn a_chief_that_trains_is_not_deleted_because_another_role_has_no_node() {
    let cases = [(&["Chief", "Evaluator"][..], 1), (&["Chief", "PS", "Worker"], 2)];
    for takes_turns in [false, true] {
        for (roles, capacity) in cases {
            let mut cluster = Cluster::new();
            let mut operator = Operator::default();
            operator.settings.takes_turns = takes_turns;
            cluster.capacity = capacity;
            let mut spec = json!({});
            for role in roles {
                spec["tfReplicaSpecs"][role] = replicas(1, "tensorflow");
            }
            cluster.put_job(manifest("kubeflow.org/v1", "TFJob", "j", spec));
            operator.run(&mut cluster);
            let chief = cluster.current().pods["j-chief-0"].clone();

            cluster.put_job(pytorch("other", 1));
            for _ in 0..3 {
                cluster.pass(60);
                operator.run(&mut cluster);
            }
            assert!(cluster.has(&chief) && cluster.is_running("j-chief-0"), "{roles:?}");
        }
    }
}
