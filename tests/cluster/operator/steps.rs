//! TrainJobs whose runtime has ordered jobs, with the generated CRDs and with upstream's.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{Kubernetes, Outcome, skip};
use serde_json::{Value, json};

use super::{PODS, condition, pods_of, shared_directory, wait_for_condition, wait_for_log};
use crate::kubernetes::{programs, script};

const JOBS: &str = "/apis/trainer.kubeflow.org/v1alpha1/namespaces/default/trainjobs";
const RUNTIMES: &str = "/apis/trainer.kubeflow.org/v1alpha1/clustertrainingruntimes";
const INITIALIZER: &str = "dataset-initializer";

/// Returns a replicated job that runs a shell script in `shared`, after the job `after`.
fn step(name: &str, after: Option<&str>, shared: &Path, script: &str) -> Value {
    let field = |name: &str, path: &str| {
        let source = json!({"fieldRef": {"fieldPath": path}});
        json!({"name": name, "valueFrom": source})
    };
    let container = json!({
        "name": name, "image": Kubernetes::BUSYBOX, "command": ["sh", "-c", script],
        "workingDir": "/shared", "volumeMounts": [{"name": "shared", "mountPath": "/shared"}],
        "env": [
            field("ACCOUNT", "spec.serviceAccountName"),
            field("ATTEMPT", "metadata.labels['jobset.sigs.k8s.io/restart-attempt']"),
        ],
    });
    let pod = json!({
        "containers": [container], "restartPolicy": "Never", "terminationGracePeriodSeconds": 1,
        "volumes": [{"name": "shared", "hostPath": {"path": shared}}],
    });

    let mut job =
        json!({"name": name, "template": {"spec": {"backoffLimit": 0, "template": {"spec": pod}}}});
    if let Some(after) = after {
        job["dependsOn"] = json!([{"name": after, "status": "Complete"}]);
    }
    if name == "node" {
        let labels = json!({"trainer.kubeflow.org/trainjob-ancestor-step": "trainer"});
        job["template"]["metadata"] = json!({"labels": labels});
    }
    job
}

fn create_runtime(cluster: &Kubernetes, name: &str, job_set: &Value) {
    let runtime = json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "ClusterTrainingRuntime",
        "metadata": {"name": name, "labels": {"trainer.kubeflow.org/framework": "torch"}},
        "spec": {"mlPolicy": {"numNodes": 1, "torch": {}}, "template": {"spec": job_set}},
    });
    cluster.post(RUNTIMES, &runtime).ok();
}

/// Creates a job, and returns its path.
fn create_job(cluster: &Kubernetes, name: &str, runtime: &str, nodes: u32) -> String {
    let job = json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob",
        "metadata": {"name": name},
        "spec": {"runtimeRef": {"name": runtime}, "trainer": {"numNodes": nodes}},
    });
    cluster.post(JOBS, &job).ok();
    format!("{JOBS}/{name}")
}

/// Returns one count of each entry of a job's `jobsStatus`.
fn counts(job: &Value, field: &str) -> Vec<u64> {
    let entries = job["status"]["jobsStatus"].as_array().into_iter().flatten();
    entries.filter_map(|entry| entry[field].as_u64()).collect()
}

fn failure(cluster: &Kubernetes, path: &str) -> String {
    let job = wait_for_condition(cluster, path, "Failed");
    let failed = condition(&job, "Failed").expect("it holds");
    failed["message"].as_str().expect("a message").to_owned()
}

/// The job is created before its runtime, and its training fails once.
fn steps_run_once_and_the_sdk_lists_them(cluster: &Kubernetes, python: &Path) {
    let path = create_job(cluster, "ordered", "ordered", 2);
    let job = wait_for_condition(cluster, &path, "Waiting");
    assert_eq!(job["status"]["conditions"][0]["reason"], "RuntimeNotFound");

    let shared = shared_directory(cluster, "ordered");
    cluster.kubectl(&["create", "serviceaccount", "loader"]).ok();
    let mut load = step(INITIALIZER, None, &shared, "echo load >>log; echo loaded as $ACCOUNT");
    load["template"]["spec"]["template"]["spec"]["serviceAccountName"] = "loader".into();
    let train = "[ $ATTEMPT = 0 ] && exit 1; echo train >>log; echo rank $PET_NODE_RANK; \
        until [ -e finish ]; do sleep 0.1; done";
    let steps = [
        load,
        step("node", Some(INITIALIZER), &shared, train),
        step("upload", Some("node"), &shared, "echo upload >>log"),
    ];
    let job_set = json!({"failurePolicy": {"maxRestarts": 5}, "replicatedJobs": steps});
    create_runtime(cluster, "ordered", &job_set);

    for rank in 0..2 {
        wait_for_log(cluster, &format!("ordered-node-0-{rank}"), "node", "rank");
    }
    let job = cluster.wait_for(&path, |job| counts(&job.json(), "ready") == [0, 1, 0]).json();
    assert_eq!(counts(&job, "succeeded"), [1, 0, 0]);

    let mut sdk = cluster.command(python);
    sdk.arg(script("trainer_steps.py")).arg(cluster.kubeconfig()).arg("ordered");
    let listed = Outcome::of(sdk.output().expect("python is installed")).ok().stdout;
    let expected = [
        "Running",
        "dataset-initializer Succeeded: loaded as loader",
        "node-0 Running: rank 0",
        "node-1 Running: rank 1",
    ];
    assert_eq!(listed.lines().collect::<Vec<_>>(), expected);

    fs::write(shared.join("finish"), "").expect("the file system is writable");
    let job = wait_for_condition(cluster, &path, "Complete");
    assert_eq!(counts(&job, "succeeded"), [1, 1, 1]);
    let log = fs::read_to_string(shared.join("log")).expect("the steps have written it");
    assert_eq!(log, "load\ntrain\ntrain\nupload\n");
}

fn bad_steps_fail_the_job_with_their_cause(cluster: &Kubernetes) {
    let shared = shared_directory(cluster, "bad");
    let node = step("node", Some(INITIALIZER), &shared, "true");
    let mut failing = step(INITIALIZER, None, &shared, "echo no such bucket; exit 3");
    failing["template"]["spec"]["backoffLimit"] = 1.into();
    failing["template"]["spec"]["template"]["spec"]["restartPolicy"] = "OnFailure".into();
    create_runtime(cluster, "failing", &json!({"replicatedJobs": [failing, node]}));
    let first = step("first", None, &shared, "true");
    let waiting = step(INITIALIZER, Some("node"), &shared, "true");
    create_runtime(cluster, "cycle", &json!({"replicatedJobs": [first, waiting, node]}));

    let message = failure(cluster, &create_job(cluster, "cycle", "cycle", 1));
    assert!(message.contains("(dataset-initializer -> node -> dataset-initializer)"), "{message}");

    let path = create_job(cluster, "failing", "failing", 1);
    let message = failure(cluster, &path);
    assert!(message.starts_with("Step dataset-initializer has failed."), "{message}");
    assert!(message.contains("no such bucket"), "{message}");
    assert_eq!(counts(&cluster.get(&path).ok(), "failed"), [1, 0]);
    assert!(!cluster.exists(&format!("{PODS}/failing-node-0-0")));
}

fn run_all(cluster: &Kubernetes, programs: &Path) {
    steps_run_once_and_the_sdk_lists_them(cluster, &programs.join("python"));
    bad_steps_fail_the_job_with_their_cause(cluster);
}

#[test]
#[ignore = "long: needs root and a Kubernetes cluster"]
fn the_steps_of_a_train_job_run_in_order() {
    let Some(programs) = programs() else { return };
    let Some(cluster) = Kubernetes::start() else { return };
    cluster.install_operator(&[]);
    run_all(&cluster, &programs);
}

#[test]
#[ignore = "long: needs root, a Kubernetes cluster and MUSTER_CORPUS"]
fn the_steps_of_a_train_job_run_in_order_with_upstream_definitions() {
    let Some(corpus) = std::env::var_os("MUSTER_CORPUS").map(PathBuf::from) else {
        return skip!(Machine, "MUSTER_CORPUS names no folder with upstream's CRDs");
    };
    let Some(programs) = programs() else { return };
    let Some(cluster) = Kubernetes::start() else { return };
    for file in ["trainer-2.3.0.yaml.xz", "trainer-2.3.0-runtimes.yaml.xz"] {
        let unpacked = Command::new("xz").arg("-dc").arg(corpus.join("crds").join(file)).output();
        let manifests = Outcome::of(unpacked.expect("xz is installed")).ok().stdout;
        cluster.kubectl_with_input(&["create", "--filename=-"], &manifests).ok();
        cluster.wait_for_definitions();
    }
    cluster.load_operator_image();
    cluster.install_chart(&[]);
    run_all(&cluster, &programs);

    // The claim of this runtime gets no volume, so its initializers stay pending.
    let path = create_job(&cluster, "tune", "torchtune-llama3.2-1b", 2);
    cluster.wait_for(&path, |job| counts(&job.json(), "active") == [1, 1, 0]);
    let pods = cluster.wait_for(&pods_of("tune"), |pods| super::items(&pods.json()).len() == 2);
    assert!(!pods.body.contains("nvidia.com/gpu"), "{}", pods.body);
    assert!(cluster.exists("/api/v1/namespaces/default/persistentvolumeclaims/initializer-tune"));
}
