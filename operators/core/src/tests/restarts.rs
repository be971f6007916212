//! Which pods start again after a failure or a disruption, and what counts against a job.

use std::collections::BTreeMap;

use muster_kinds::rfc3339;
use muster_model::annotations::{OPERATOR_STATE, RESTART_GANG};
use muster_model::{Rank, Uid};
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::operator::Operator;
use super::{elastic, mpi, pytorch, single};
use crate::{Grace, Ledger, NodeFault, Plan, Settings};

/// One job named `j` that has been started.
struct Trial {
    cluster: Cluster,
    operator: Operator,
    first_pods: BTreeMap<String, Uid>,
}

impl Trial {
    fn start(job: Value) -> Self {
        let mut cluster = Cluster::new();
        let mut operator = Operator::default();
        cluster.put_job(job);
        operator.run(&mut cluster);
        let pods = cluster.current().pods.values();
        let first_pods = pods.map(|pod| (pod.name.clone(), pod.uid.clone())).collect();
        Self { cluster, operator, first_pods }
    }

    fn run_after(&mut self, seconds: u64) {
        self.cluster.pass(seconds);
        self.operator.run(&mut self.cluster);
    }

    /// Lets a pod's program fail after it has run for some more seconds.
    fn crash(&mut self, pod: &str, seconds: u64, log: &str) {
        self.cluster.pass(seconds);
        self.cluster.exit(pod, 1, log);
        self.run_after(0);
    }

    /// The first pods that are gone or were replaced.
    fn changed_pods(&self) -> Vec<&str> {
        let current = &self.cluster.current().pods;
        let pods = self.first_pods.iter();
        let changed =
            pods.filter(|(name, uid)| current.get(*name).is_none_or(|pod| pod.uid != **uid));
        changed.map(|(name, _)| name.as_str()).collect()
    }

    fn ledger(&self) -> &Ledger {
        self.cluster.current().jobs["j"].ledger.as_ref().unwrap()
    }

    fn state(&self) -> &Value {
        &self.cluster.state("j")["type"]
    }

    fn message(&self) -> &str {
        self.cluster.state("j")["message"].as_str().unwrap()
    }

    /// Sets the states of a pod's program and of its second container.
    fn set_containers(&mut self, pod: &str, main: &Value, second: &Value) {
        let statuses =
            json!([{"name": "pytorch", "state": main}, {"name": "second", "state": second}]);
        self.cluster.edit_pod(pod, |pod| pod["status"]["containerStatuses"] = statuses);
    }

    fn ended(&self, code: u8) -> Value {
        json!({"terminated": {"exitCode": code, "finishedAt": rfc3339(self.cluster.now)}})
    }
}

fn running() -> Value {
    json!({"running": {}})
}

fn limited(mut job: Value, backoff_limit: u32) -> Value {
    job["spec"]["runPolicy"]["backoffLimit"] = json!(backoff_limit);
    job
}

fn restarting_gang(mut job: Value, value: &str) -> Value {
    job["metadata"]["annotations"] = json!({RESTART_GANG: value});
    job
}

fn with_second_container(mut job: Value, policy: &str) -> Value {
    let master = &mut job["spec"]["pytorchReplicaSpecs"]["Master"];
    master["restartPolicy"] = json!(policy);
    let containers = master["template"]["spec"]["containers"].as_array_mut().unwrap();
    containers.push(json!({"name": "second", "image": "image"}));
    job
}

#[test]
fn a_gang_of_one_restarts_in_its_pod_up_to_its_limit_and_keeps_the_log() {
    let mut trial = Trial::start(limited(single("j"), 2));
    for restarts in 1..=2 {
        trial.crash("j-master-0", 5, "ValueError");
        assert!(trial.cluster.is_running("j-master-0"));
        assert_eq!(trial.ledger().restarts, restarts);
    }

    trial.crash("j-master-0", 5, "ValueError");
    assert_eq!(trial.state(), "Failed");
    assert!(trial.message().contains("restarted 2 times"), "{}", trial.message());
    assert_eq!(trial.changed_pods(), [""; 0]);
    assert!(!trial.cluster.is_running("j-master-0"));
}

#[test]
fn a_gang_of_one_without_a_limit_ends_when_it_fails_twice_in_the_same_way() {
    let mut trial = Trial::start(single("j"));
    trial.crash("j-master-0", 2, "ImportError");
    trial.crash("j-master-0", 2, "ImportError");
    assert_eq!(trial.state(), "Failed");
}

#[test]
fn failures_of_an_init_container_that_the_kubelet_retries_are_counted() {
    let mut trial = Trial::start(limited(single("j"), 1));
    for expected in ["Running", "Failed"] {
        trial.cluster.pass(30);
        let statuses = json!([{"name": "download", "lastState": trial.ended(1)}]);
        trial
            .cluster
            .edit_pod("j-master-0", |pod| pod["status"]["initContainerStatuses"] = statuses);
        trial.run_after(0);
        assert_eq!(trial.state(), expected);
    }
    assert!(trial.message().contains("download"), "{}", trial.message());
}

#[test]
fn a_job_can_ask_for_new_pods_at_every_restart() {
    let mut trial = Trial::start(restarting_gang(single("j"), "true"));
    trial.crash("j-master-0", 5, "");
    assert_eq!(trial.changed_pods(), ["j-master-0"]);
    assert_eq!(trial.ledger().generation.0, 2);
}

#[test]
fn with_upstreams_rule_a_rank_restarts_in_its_pod_and_a_deleted_pod_returns_alone() {
    let mut trial = Trial::start(restarting_gang(pytorch("j", 2), "false"));
    for _ in 0..10 {
        trial.crash("j-master-0", 2, "ValueError");
    }
    assert_eq!(trial.changed_pods(), [""; 0]);

    trial.cluster.delete_pod("j-worker-1", Grace::Whole);
    trial.run_after(0);
    assert_eq!(trial.changed_pods(), ["j-worker-1"]);
    assert!(trial.cluster.is_running("j-worker-1"));
    assert_eq!((trial.ledger().generation.0, trial.ledger().restarts), (1, 10));
}

#[test]
fn with_upstreams_rule_exit_code_replaces_the_pod_or_fails_the_job() {
    let mut job = restarting_gang(pytorch("j", 2), "false");
    job["spec"]["pytorchReplicaSpecs"]["Worker"]["restartPolicy"] = json!("ExitCode");
    let mut trial = Trial::start(job);
    trial.cluster.exit("j-worker-0", 137, "");
    trial.run_after(0);
    assert_eq!(trial.changed_pods(), ["j-worker-0"]);
    assert_eq!(trial.ledger().restarts, 1);

    trial.crash("j-worker-0", 5, "");
    assert_eq!(trial.state(), "Failed");
}

#[test]
fn an_elastic_job_goes_on_without_a_lost_node_and_gets_its_pod_back() {
    let mut trial = Trial::start(limited(elastic("j"), 0));
    trial.cluster.set_node("n2", Some(NodeFault::NotReady { since: trial.cluster.now }));
    trial.run_after(60);
    assert_eq!(trial.state(), "Running");
    assert!(trial.cluster.current().pods["j-worker-2"].is_terminating());
    assert!(trial.cluster.is_running("j-worker-0") && trial.cluster.is_running("j-worker-1"));
    assert_eq!(trial.operator.warnings("NodeUnreachable").len(), 1);

    trial.cluster.set_node("n2", Some(NodeFault::OutOfService));
    trial.run_after(0);
    assert_eq!(trial.changed_pods(), ["j-worker-2"]);
    assert!(trial.cluster.is_running("j-worker-2"));

    trial.cluster.shut_down("j-worker-1");
    trial.run_after(0);
    assert_eq!(trial.changed_pods(), ["j-worker-1", "j-worker-2"]);
    assert_eq!((trial.ledger().generation.0, trial.ledger().restarts), (1, 0));
}

#[test]
fn elastic_ranks_that_fail_for_lack_of_a_peer_restart_in_their_pods_and_are_not_counted() {
    let mut trial = Trial::start(limited(elastic("j"), 1));
    trial.cluster.set_node("n2", Some(NodeFault::NotReady { since: trial.cluster.now }));
    for pod in ["j-worker-0", "j-worker-1"] {
        trial.crash(pod, 5, "Connection closed by peer");
        assert!(trial.cluster.is_running(pod));
    }
    assert_eq!(trial.changed_pods(), [""; 0]);

    trial.cluster.set_node("n2", None);
    for expected in ["Running", "Failed"] {
        trial.crash("j-worker-1", 5, "ValueError");
        assert_eq!(trial.state(), expected);
    }
}

#[test]
fn an_elastic_job_without_a_limit_ends_if_its_program_is_broken() {
    let mut trial = Trial::start(elastic("j"));
    trial.crash("j-worker-0", 2, "ImportError");
    trial.crash("j-worker-0", 2, "ImportError");
    assert_eq!(trial.state(), "Failed");
}

#[test]
fn an_elastic_job_succeeds_while_a_lost_pod_is_still_terminating() {
    let mut trial = Trial::start(elastic("j"));
    trial.cluster.set_node("n2", Some(NodeFault::NotReady { since: trial.cluster.now }));
    trial.run_after(60);
    trial.cluster.exit("j-worker-0", 0, "");
    trial.run_after(0);
    assert_eq!(trial.state(), "Succeeded");
}

#[test]
fn an_elastic_job_restarts_as_a_whole_when_it_loses_its_rendezvous() {
    let mut trial = Trial::start(elastic("j"));
    trial.cluster.delete_pod("j-worker-0", Grace::Whole);
    trial.run_after(0);
    assert_eq!(trial.changed_pods().len(), 3);

    let mut job = elastic("j");
    job["spec"]["elasticPolicy"]["rdzvBackend"] = json!("etcd");
    job["spec"]["elasticPolicy"]["rdzvHost"] = json!("etcd");
    let mut trial = Trial::start(job);
    trial.cluster.delete_pod("j-worker-0", Grace::Whole);
    trial.run_after(0);
    assert_eq!(trial.changed_pods(), ["j-worker-0"]);
}

#[test]
fn a_pod_that_exceeds_a_limit_counts_as_a_failure() {
    let cases = [(pytorch("j", 2), "j-worker-0"), (elastic("j"), "j-worker-1")];
    for (job, pod) in cases {
        let mut trial = Trial::start(limited(job, 1));
        for expected in ["Running", "Failed"] {
            trial.cluster.pass(5);
            trial.cluster.kill(pod, json!({"reason": "Evicted"}));
            trial.run_after(0);
            assert_eq!(trial.state(), expected, "{pod}");
        }
    }
}

#[test]
fn a_launcher_that_fails_at_once_is_retried_alone_six_times() {
    let mut trial = Trial::start(mpi("v2beta1", "j", 2));
    for delay in [0, 10, 20, 40, 80, 160] {
        trial.crash("j-launcher", 10, "Connection refused");
        assert_eq!(trial.cluster.is_running("j-launcher"), delay == 0);
        trial.run_after(delay);
        assert!(trial.cluster.is_running("j-launcher"));
        assert_eq!(trial.changed_pods(), ["j-launcher"]);
    }

    trial.crash("j-launcher", 10, "Connection refused");
    assert_eq!(trial.state(), "Failed");
}

#[test]
fn a_launcher_that_fails_after_a_long_run_restarts_its_workers() {
    let mut trial = Trial::start(mpi("v2beta1", "j", 2));
    trial.crash("j-launcher", 60, "");
    assert_eq!(trial.changed_pods().len(), 3);
}

#[test]
fn lost_nodes_do_not_count_against_the_limit() {
    let mut trial = Trial::start(limited(pytorch("j", 2), 0));
    trial.cluster.shut_down("j-worker-0");
    trial.run_after(0);
    assert_eq!((trial.state().as_str(), trial.ledger().generation.0), (Some("Running"), 2));

    let at = trial.cluster.now;
    trial.cluster.set_node("n1", Some(NodeFault::Deleted { at }));
    trial.run_after(0);
    trial.run_after(60);
    assert_eq!((trial.state().as_str(), trial.ledger().generation.0), (Some("Running"), 3));
}

#[test]
fn a_disruption_that_is_reported_after_the_failure_of_a_peer_does_not_count() {
    let mut trial = Trial::start(limited(pytorch("j", 2), 0));
    trial.cluster.exit("j-master-0", 1, "RuntimeError: NCCL error");
    trial.operator.settle(&mut trial.cluster);
    trial.cluster.shut_down("j-worker-0");
    trial.run_after(0);
    assert_eq!((trial.state().as_str(), trial.ledger().generation.0), (Some("Running"), 2));
}

#[test]
fn a_master_that_exits_with_zero_has_succeeded_only_if_no_disruption_came_first() {
    for (delay, expected) in [(0, "Running"), (5, "Succeeded")] {
        let mut trial = Trial::start(limited(pytorch("j", 2), 0));
        trial.cluster.exit("j-master-0", 0, "");
        trial.cluster.pass(delay);
        let conditions = trial.cluster.disruption();
        trial.cluster.edit_pod("j-worker-0", |pod| pod["status"]["conditions"] = conditions);
        trial.run_after(0);
        assert_eq!(trial.state(), expected);
    }
}

#[test]
fn a_master_that_exits_with_zero_has_not_succeeded_if_a_peer_vanished_unseen() {
    let mut trial = Trial::start(limited(pytorch("j", 2), 0));
    trial.cluster.delete_pod("j-worker-0", Grace::Whole);
    trial.cluster.advance("j-worker-0");
    trial.cluster.exit("j-master-0", 0, "");
    trial.run_after(20);
    assert_eq!((trial.state().as_str(), trial.ledger().generation.0), (Some("Running"), 2));

    trial.cluster.exit("j-worker-0", 0, "");
    trial.run_after(0);
    trial.cluster.delete_pod("j-worker-0", Grace::Whole);
    trial.cluster.exit("j-master-0", 0, "");
    trial.run_after(0);
    assert_eq!(trial.state(), "Succeeded");
}

#[test]
fn a_second_container_restarts_alone_where_the_cluster_allows_it() {
    let mut trial = Trial::start(with_second_container(pytorch("j", 1), "OnFailure"));
    let plan = Plan::new(&trial.cluster.current().jobs["j"], None, &Settings::default()).unwrap();
    let pod = plan.with_container_policies(Rank(0), &trial.cluster.pods["j-master-0"]).unwrap();
    let containers = pod["spec"]["containers"].as_array().unwrap();
    let policies: Vec<_> = containers.iter().map(|known| known["restartPolicy"].as_str()).collect();
    assert_eq!(policies, [None, Some("OnFailure")]);

    trial.cluster.edit_pod("j-master-0", |stored| *stored = pod);
    trial.set_containers("j-master-0", &running(), &trial.ended(1));
    trial.run_after(0);
    assert_eq!(trial.changed_pods(), [""; 0]);
    let warning = "Container second of pod j-master-0 ended with exit code 1; it restarts alone.";
    assert_eq!(trial.operator.warnings("ContainerFailed"), [warning]);
}

#[test]
fn a_second_container_that_cannot_restart_alone_restarts_the_gang_unless_its_policy_is_never() {
    for (policy, generation) in [("OnFailure", 2), ("Never", 1)] {
        let mut trial = Trial::start(with_second_container(pytorch("j", 1), policy));
        trial.set_containers("j-master-0", &running(), &trial.ended(1));
        trial.run_after(0);
        assert_eq!(trial.ledger().generation.0, generation);
        assert_eq!(trial.operator.warnings("ContainerFailed").len(), usize::from(generation == 1));
    }
}

#[test]
fn a_proxy_is_stopped_after_its_grace_period_and_the_pod_keeps_its_logs() {
    let mut trial = Trial::start(with_second_container(pytorch("j", 1), "OnFailure"));
    trial.set_containers("j-master-0", &trial.ended(0), &running());
    trial.run_after(0);
    assert_eq!(trial.state(), "Succeeded");
    trial.run_after(29);
    assert!(trial.cluster.is_running("j-master-0"));
    assert_eq!(trial.operator.warnings("ContainerStopped"), [""; 0]);

    trial.run_after(1);
    assert!(!trial.cluster.is_running("j-master-0") && trial.cluster.is_running("j-worker-0"));
    assert_eq!(trial.changed_pods(), [""; 0]);
    let warnings = trial.operator.warnings("ContainerStopped");
    assert!(warnings[0].starts_with("Pod j-master-0 is stopped"), "{warnings:?}");
}

#[test]
fn an_uploader_has_its_grace_period_whatever_the_job_removes_at_its_end() {
    let policies = [
        json!({"cleanPodPolicy": "Running"}),
        json!({"cleanPodPolicy": "All"}),
        json!({"ttlSecondsAfterFinished": 0}),
    ];
    for policy in policies {
        let mut job = with_second_container(pytorch("j", 1), "OnFailure");
        job["spec"]["runPolicy"] = policy.clone();
        let mut trial = Trial::start(job);
        trial.set_containers("j-master-0", &trial.ended(0), &running());
        trial.run_after(0);
        trial.run_after(29);
        assert_eq!(trial.state(), "Succeeded", "{policy}");
        assert!(trial.cluster.is_running("j-master-0"), "{policy}");

        trial.run_after(1);
        assert_eq!(trial.operator.warnings("ContainerStopped").len(), 1, "{policy}");
        assert!(trial.cluster.jobs.is_empty() || trial.cluster.pods.is_empty(), "{policy}");
    }
}

#[test]
fn an_uploader_that_fails_after_the_program_has_succeeded_is_reported() {
    let mut trial = Trial::start(with_second_container(pytorch("j", 1), "OnFailure"));
    let success = trial.ended(0);
    trial.set_containers("j-master-0", &success, &running());
    trial.run_after(0);
    trial.set_containers("j-master-0", &success, &trial.ended(1));
    trial.run_after(0);
    let warning = "Container second of pod j-master-0 ended with exit code 1; it is not restarted.";
    assert_eq!(trial.operator.warnings("ContainerFailed"), [warning]);
}

#[test]
fn an_uploader_in_an_adopted_pod_runs_to_its_end() {
    let mut trial = Trial::start(with_second_container(single("j"), "OnFailure"));
    trial.cluster.edit_job("j", |job| job["metadata"]["annotations"] = json!({}));
    trial.run_after(0);
    trial.set_containers("j-master-0", &trial.ended(0), &running());
    trial.run_after(0);
    trial.run_after(3600);
    assert_eq!(trial.state(), "Succeeded");
    assert!(trial.cluster.is_running("j-master-0"));
}

#[test]
fn pods_of_version_0_3_run_on_although_a_second_container_has_failed() {
    let ledger = r#"{"generation":1,"restarts":0,"evictions":0,"phase":"Running",
        "since":1800000000000,"uid":"uid-j","started":1800000000000,
        "streaks":{"any":0,"program":0},"lastFailure":null,"restartMessage":null,
        "hasYielded":false,"mayHavePredecessor":false,"run":{"began":1800000000000,
        "opened":1800000000000,"isAdopted":false,"sizes":[1],"succeeded":[],"key":""}}"#;
    let mut trial = Trial::start(with_second_container(single("j"), "OnFailure"));
    trial
        .cluster
        .edit_job("j", |job| job["metadata"]["annotations"][OPERATOR_STATE] = json!(ledger));
    trial.cluster.edit_pod("j-master-0", |pod| pod["spec"]["restartPolicy"] = json!("Never"));
    trial.set_containers("j-master-0", &running(), &trial.ended(1));
    trial.run_after(3600);
    assert_eq!(trial.changed_pods(), [""; 0]);
    assert!(!trial.ledger().run.is_adopted);

    trial.crash("j-master-0", 1, "");
    assert_eq!(trial.ledger().generation.0, 2);
    assert_eq!(trial.cluster.pods["j-master-0"]["spec"]["restartPolicy"], "OnFailure");
}
