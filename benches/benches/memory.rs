//! Measures the coordinator's peak memory for manifests of 300 KB that ask for 10,000 copies of
//! their template, none of which can be placed.

use std::fs;
use std::process::Stdio;

use muster_benches::{Api, Cluster, describe_machine, is_measurement, timed};
use muster_tests::until;
use serde_json::{Value, json};

const TEMPLATE_BYTES: usize = 300_000;
/// The size of kubectl's pages.
const PAGE_SIZE: usize = 500;

fn container(name: &str) -> Value {
    let value = "x".repeat(TEMPLATE_BYTES / 3);
    let env = ["A", "B", "C"].map(|name| json!({"name": name, "value": value}));
    json!({"name": name, "image": "busybox", "command": ["true"], "env": env})
}

fn job(replicas: usize) -> Value {
    let template = json!({"spec": {"restartPolicy": "Never", "containers": [container("c")]}});
    let spec = json!({"parallelism": replicas, "completions": replicas, "template": template});
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "wide"}, "spec": spec})
}

fn experiment(trials: usize) -> Value {
    let mut job = job(1);
    job.as_object_mut().expect("an object").remove("metadata");
    job["spec"]["template"]["spec"]["containers"][0]["args"] = json!(["${trialParameters.x}"]);
    let space = json!({"min": "0", "max": "1"});
    json!({
        "apiVersion": "kubeflow.org/v1beta1",
        "kind": "Experiment",
        "metadata": {"name": "wide"},
        "spec": {
            "objective": {"type": "minimize", "objectiveMetricName": "loss"},
            "algorithm": {"algorithmName": "random"},
            "parallelTrialCount": trials,
            "maxTrialCount": trials,
            "parameters": [{"name": "x", "parameterType": "double", "feasibleSpace": space}],
            "trialTemplate": {
                "primaryContainerName": "c",
                "trialParameters": [{"name": "x", "reference": "x"}],
                "trialSpec": job,
            },
        },
    })
}

fn service(replicas: usize) -> Value {
    let containers = [container("kserve-container")];
    let predictor =
        json!({"minReplicas": replicas, "maxReplicas": replicas, "containers": containers});
    json!({
        "apiVersion": "serving.kserve.io/v1beta1",
        "kind": "InferenceService",
        "metadata": {"name": "wide"},
        "spec": {"predictor": predictor},
    })
}

fn pipeline(iterations: usize) -> Value {
    let items = json!((0..iterations).collect::<Vec<_>>()).to_string();
    let mut container = container("");
    container.as_object_mut().expect("an object").remove("name");
    let inputs = json!({"parameters": {"item": {"parameterType": "NUMBER_INTEGER"}}});
    let step = json!({"componentRef": {"name": "step"}, "taskInfo": {"name": "step"}});
    let looping = json!({
        "componentRef": {"name": "body"},
        "taskInfo": {"name": "loop"},
        "parameterIterator": {"itemInput": "item", "items": {"raw": items}},
    });
    json!({
        "pipelineInfo": {"name": "wide"},
        "schemaVersion": "2.1.0",
        "components": {
            "step": {"executorLabel": "step"},
            "body": {"inputDefinitions": inputs, "dag": {"tasks": {"step": step}}},
        },
        "deploymentSpec": {"executors": {"step": {"container": container}}},
        "root": {"dag": {"tasks": {"loop": looping}}},
    })
}

fn apply(manifest: &Value, pods: usize) -> Cluster {
    submit(&["apply", "-f"], manifest, pods)
}

/// Starts a coordinator, runs a command with a manifest, and waits until there are this many pods.
fn submit(command: &[&str], manifest: &Value, pods: usize) -> Cluster {
    let cluster = Cluster::start(0, "");
    let file = cluster.path().join("manifest.json");
    fs::write(&file, manifest.to_string()).expect("the directory is writable");
    timed(cluster.muster(command).arg(file));
    until("the pods exist", || {
        let (_, names) = timed(&mut cluster.muster(&["get", "pods", "-o", "name"]));
        (String::from_utf8_lossy(&names.stdout).lines().count() >= pods).then_some(())
    });
    cluster
}

fn report(what: &str, cluster: &Cluster) {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pids()[0]));
    let status = status.expect("the coordinator runs");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("it has memory");
    let kib: u64 = peak.trim().trim_end_matches(" kB").parse().expect("a number");
    println!("| {what} | {} MB |", kib * 1024 / 1_000_000);
}

/// Lists all pods in full at the Kubernetes API, as `kubectl get pods -o json` does.
async fn list_in_pages(cluster: &Cluster) -> usize {
    let mut connection = Api::of(cluster).connect().await;
    let mut count = 0;
    let mut token = String::new();
    loop {
        let path = format!("/api/v1/namespaces/default/pods?limit={PAGE_SIZE}&continue={token}");
        let page = connection.request("GET", &path, "").await;
        let page: Value = serde_json::from_slice(&page).expect("it is JSON");
        count += page["items"].as_array().expect("a list").len();
        match page["metadata"]["continue"].as_str() {
            Some(next) if !next.is_empty() => next.clone_into(&mut token),
            _ => return count,
        }
    }
}

#[tokio::main]
async fn main() {
    println!("{}", describe_machine());
    let copies = if is_measurement() { 10_000 } else { 10 };

    let cluster = apply(&job(copies), copies);
    assert_eq!(list_in_pages(&cluster).await, copies);
    report("a Job, and its pods listed as by kubectl", &cluster);
    timed(cluster.muster(&["get", "pods", "-o", "json"]).stdout(Stdio::null()));
    report("the same, and `muster get pods -o json`", &cluster);
    drop(cluster);

    // Their templates allow a little more than this many.
    let allowed = copies.min(110);
    report("an Experiment", &apply(&experiment(copies), allowed));
    report("an InferenceService", &apply(&service(copies), allowed));
    report("a pipeline's loop", &submit(&["pipeline", "run", "-d"], &pipeline(copies), allowed));
}
