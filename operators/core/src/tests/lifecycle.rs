//! The life of jobs under one operator with current caches.

use muster_model::Rank;
use muster_model::annotations::GENERATION;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::operator::Operator;
use super::{manifest, mpi, pytorch};
use crate::{Action, Dependents, Grace, Ledger, NodeFault, Plan, Predecessor, Settings};

const PEER_LOSS: &str = "RuntimeError: Connection closed by peer";

fn started(job: Value) -> (Cluster, Operator) {
    let mut cluster = Cluster::new();
    let mut operator = Operator::default();
    cluster.put_job(job);
    operator.run(&mut cluster);
    (cluster, operator)
}

fn with_policy(policy: Value) -> Value {
    let mut job = pytorch("j", 2);
    job["spec"]["runPolicy"] = policy;
    job
}

fn message(cluster: &Cluster) -> &str {
    cluster.state("j")["message"].as_str().unwrap()
}

fn generation<'c>(cluster: &'c Cluster, pod: &str) -> &'c Value {
    &cluster.pods[pod]["metadata"]["annotations"][GENERATION]
}

fn grace<'c>(cluster: &'c Cluster, pod: &str) -> &'c Value {
    &cluster.pods[pod]["metadata"]["deletionGracePeriodSeconds"]
}

#[test]
fn a_failed_rank_restarts_the_gang_and_the_cause_is_blamed_before_its_victim() {
    let (mut cluster, mut operator) = started(pytorch("j", 2));
    assert_eq!(cluster.state("j")["type"], "Running");
    assert_eq!(cluster.jobs["j"]["status"]["replicaStatuses"]["Worker"]["active"], 2);
    cluster.exit("j-worker-0", 1, PEER_LOSS);
    cluster.exit("j-worker-1", 1, "step 7\nValueError: bad batch\n");
    operator.settle(&mut cluster);
    assert_eq!(
        message(&cluster),
        "Pod j-worker-1 (rank 2) ended with exit code 1; the whole gang restarts as generation \
         2.\nIts last lines:\n\
         step 7\nValueError: bad batch"
    );
    assert_eq!(*grace(&cluster, "j-master-0"), 3);

    // The kubelet kills it, and deletes it once more. That is not a kill from outside.
    cluster.pass(4);
    cluster.exit("j-master-0", 137, "");
    let now = muster_kinds::rfc3339(cluster.now);
    cluster.edit_pod("j-master-0", |pod| {
        pod["metadata"]["deletionTimestamp"] = json!(now);
        pod["metadata"]["deletionGracePeriodSeconds"] = json!(0);
    });
    operator.settle(&mut cluster);
    assert!(message(&cluster).starts_with("Pod j-worker-1 "));

    operator.run(&mut cluster);
    assert_eq!(*generation(&cluster, "j-master-0"), "2");
    cluster.exit("j-master-0", 0, "");
    operator.run(&mut cluster);
    assert_eq!(cluster.state("j")["type"], "Succeeded");
    assert_eq!(cluster.pods.len(), 3);
}

#[test]
fn a_job_that_fails_keeps_the_failed_pod_stops_the_others_and_expires() {
    let (mut cluster, mut operator) =
        started(with_policy(json!({"backoffLimit": 0, "ttlSecondsAfterFinished": 60})));
    cluster.exit("j-worker-0", 2, "");
    operator.run(&mut cluster);
    assert_eq!(
        message(&cluster),
        "Pod j-worker-0 (rank 1) ended with exit code 2; no restarts are allowed (backoffLimit: 0)."
    );
    assert_eq!(cluster.pod_names(), ["j-worker-0"]);
    cluster.pass(60);
    operator.run(&mut cluster);
    assert!(cluster.jobs.is_empty());
}

#[test]
fn an_evicted_rank_that_exits_with_zero_has_not_succeeded_and_is_no_failure() {
    let (mut cluster, mut operator) = started(with_policy(json!({"backoffLimit": 0})));
    cluster.delete_pod("j-master-0", Grace::Whole);
    operator.settle(&mut cluster);
    assert_eq!(*grace(&cluster, "j-worker-0"), 30);
    cluster.exit("j-master-0", 0, "");
    operator.settle(&mut cluster);
    assert!(
        message(&cluster)
            .starts_with("Pod j-master-0 (rank 0) was deleted; the whole gang restarts")
    );
}

#[test]
fn a_rank_that_fails_while_the_master_finishes_does_not_restart_the_job() {
    let (mut cluster, mut operator) = started(pytorch("j", 2));
    cluster.exit("j-master-0", 0, "");
    cluster.edit_pod("j-master-0", |pod| pod["status"]["phase"] = json!("Running"));
    cluster.exit("j-worker-0", 1, PEER_LOSS);
    operator.settle(&mut cluster);
    assert_eq!(cluster.state("j")["type"], "Running");
    cluster.edit_pod("j-master-0", |pod| pod["status"]["phase"] = json!("Succeeded"));
    operator.settle(&mut cluster);
    assert_eq!(cluster.state("j")["type"], "Succeeded");
}

#[test]
fn a_lost_node_holds_the_gang_until_it_is_declared_off() {
    let (mut cluster, mut operator) = started(pytorch("j", 2));
    cluster.set_node("n1", Some(NodeFault::NotReady { since: cluster.now }));
    operator.run(&mut cluster);
    assert_eq!(cluster.state("j")["type"], "Running");
    cluster.pass(60);
    operator.run(&mut cluster);
    assert_eq!(cluster.pods.len(), 1);
    assert!(message(&cluster).contains("kubectl taint node n1 "), "{}", message(&cluster));
    cluster.set_node("n1", Some(NodeFault::OutOfService));
    operator.run(&mut cluster);
    assert_eq!(cluster.state("j")["type"], "Running");
}

#[test]
fn a_suspended_job_has_no_pods_and_resumes_with_its_new_template() {
    let (mut cluster, mut operator) = started(with_policy(json!({"activeDeadlineSeconds": 100})));
    cluster.edit_job("j", |job| job["spec"]["runPolicy"]["suspend"] = json!(true));
    operator.run(&mut cluster);
    assert!(cluster.pods.is_empty() && cluster.state("j")["type"] == "Suspended");
    assert!(cluster.jobs["j"]["status"]["replicaStatuses"]["Worker"]["active"].is_null());
    cluster.pass(1000);
    cluster.edit_job("j", |job| {
        job["spec"]["runPolicy"]["suspend"] = json!(false);
        job["spec"]["pytorchReplicaSpecs"]["Worker"]["template"]["spec"]["nodeSelector"] =
            json!({"flavor": "a"});
    });
    operator.run(&mut cluster);
    assert_eq!(cluster.pods["j-worker-0"]["spec"]["nodeSelector"]["flavor"], "a");
    cluster.pass(100);
    operator.run(&mut cluster);
    assert_eq!(message(&cluster), "PyTorchJob team/j has exceeded its active deadline of 100s.");
    assert!(cluster.pods.is_empty());
}

#[test]
fn with_turns_a_gang_that_does_not_fit_gives_way_to_one_that_does() {
    let mut cluster = Cluster::new();
    let mut operator = Operator::default();
    operator.settings.takes_turns = true;
    cluster.capacity = 3;
    cluster.put_job(pytorch("big", 3));
    operator.run(&mut cluster);
    cluster.put_job(pytorch("j", 2));
    operator.run(&mut cluster);
    assert!(cluster.current().pods["j-master-0"].is_gated);
    cluster.pass(30);
    operator.run(&mut cluster);
    assert_eq!(cluster.state("j")["type"], "Running");
    assert_eq!(cluster.current().jobs["big"].ledger.as_ref().unwrap().restarts, 0);
}

#[test]
fn half_a_gang_never_runs_and_says_why() {
    let mut cluster = Cluster::new();
    let mut operator = Operator::default();
    cluster.quota = 2;
    cluster.put_job(pytorch("j", 2));
    operator.run(&mut cluster);
    assert!(cluster.current().pods.values().all(|pod| pod.is_gated));
    assert!(message(&cluster).ends_with("exceeded quota"));
}

#[test]
fn running_pods_are_adopted_without_a_restart() {
    let mut cluster = Cluster::new();
    let mut operator = Operator::default();
    cluster.put_job(pytorch("j", 2));
    let job = &cluster.current().jobs["j"];
    let plan = Plan::new(job, None, &Settings::default()).unwrap();

    let ledger = Ledger::new(job.uid.clone(), cluster.now);
    for rank in 0..3 {
        let mut pod = plan.pod(Rank(rank), &ledger, &[]);
        pod["metadata"]["annotations"] = json!({});
        pod["spec"]["schedulingGates"] = json!([]);
        pod["spec"]["restartPolicy"] = json!("OnFailure");
        cluster.create_pod(pod);
        (0..2).for_each(|_| cluster.advance(&plan.pod_name(Rank(rank))));
    }

    let restart = |cluster: &mut Cluster| {
        let ended = json!({"exitCode": 1, "finishedAt": muster_kinds::rfc3339(cluster.now)});
        let statuses = json!([{"name": "pytorch", "lastState": {"terminated": ended}}]);
        cluster.edit_pod("j-worker-0", |pod| pod["status"]["containerStatuses"] = statuses);
    };
    restart(&mut cluster);
    cluster.pass(5);
    operator.run(&mut cluster);
    assert_eq!(cluster.state("j")["type"], "Running");
    assert!(
        !operator
            .log
            .iter()
            .any(|action| matches!(action, Action::DeletePod { .. } | Action::CreatePod(_)))
    );

    cluster.pass(5);
    restart(&mut cluster);
    operator.run(&mut cluster);
    assert_eq!(*generation(&cluster, "j-master-0"), "1");
}

#[test]
fn a_train_job_that_has_a_job_set_is_followed_to_its_end() {
    let mut cluster = Cluster::new();
    let mut operator = Operator::default();
    operator.predecessor = Some(Predecessor::Active);
    let spec = json!({"runtimeRef": {"name": "torch-distributed"}});
    cluster.put_job(manifest("trainer.kubeflow.org/v1alpha1", "TrainJob", "j", spec));
    operator.run(&mut cluster);
    assert!(cluster.pods.is_empty());
    operator.predecessor = Some(Predecessor::Succeeded);
    operator.run(&mut cluster);
    assert_eq!(cluster.state("j")["type"], "Complete");
}

#[test]
fn the_launcher_is_created_when_the_workers_are_ready() {
    let mut cluster = Cluster::new();
    let mut operator = Operator::default();
    cluster.put_job(mpi("v2beta1", "j", 2));
    operator.settle(&mut cluster);
    assert_eq!(cluster.pod_names(), ["j-worker-0", "j-worker-1"]);
    operator.run(&mut cluster);
    let alias = json!({"ip": "10.0.0.1", "hostnames": ["j-worker-0.j.team.svc", "j-worker-0"]});
    assert_eq!(cluster.pods["j-launcher"]["spec"]["hostAliases"][0], alias);
    assert_eq!(cluster.state("j")["type"], "Running");
}

#[test]
fn an_invalid_job_fails_with_all_its_errors_unless_it_runs_or_is_anothers() {
    let mut job = with_policy(json!({"backoffLimit": -3}));
    job["spec"]["pytorchReplicaSpecs"]["Chief"] = json!({"replicas": -1});
    let (cluster, _) = started(job.clone());
    assert_eq!(cluster.state("j")["reason"], "PyTorchJobFailedValidation");
    assert!(
        message(&cluster).contains("spec.runPolicy.backoffLimit")
            && message(&cluster).contains("Chief")
    );

    job["spec"]["runPolicy"]["managedBy"] = json!("kueue.x-k8s.io/multikueue");
    assert_eq!(started(job).1.log, []);

    let (mut cluster, mut operator) = started(pytorch("j", 2));
    cluster.edit_job("j", |job| job["spec"]["runPolicy"] = json!({"backoffLimit": -3}));
    operator.run(&mut cluster);
    assert_eq!((cluster.pods.len(), operator.warnings("InvalidSpec").len()), (3, 1));
}

#[test]
fn the_service_of_a_large_gang_precedes_only_its_last_pod_unless_pods_have_no_gate() {
    let pods_before_service = |job: Value| {
        let (cluster, operator) = started(job);
        assert_eq!(cluster.pods.len(), 41);
        let log = operator.log.iter();
        let earlier =
            log.take_while(|action| **action != Action::CreateDependents(Dependents::All));
        earlier.filter(|action| matches!(action, Action::CreatePod(_))).count()
    };
    let mut job = pytorch("j", 40);
    assert_eq!(pods_before_service(job.clone()), 40);
    job["spec"]["pytorchReplicaSpecs"]["Master"]["template"]["spec"]["nodeName"] = json!("node");
    assert_eq!(pods_before_service(job), 0);
}
