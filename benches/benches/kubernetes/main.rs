//! Measures the Kubernetes API of one coordinator, with fsync: creations beside a kube-apiserver,
//! watch latency, and a list of 10,000 pods. Arguments select parts: `jobs`, `config-maps` and
//! `reads`. Each part starts its own servers.
//!
//! Clients share the machine with the coordinator. Like kubectl they use TLS, each over its own
//! connection.

use std::time::{Duration, Instant};

use muster_benches::{
    Api, Cluster, Samples, compare, describe_machine, is_measurement, is_selected, rounds,
};
use muster_tests::Job;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::task::JoinSet;

use crate::creations::Workload;

mod creations;
mod peer;

const CONFIG_MAPS_PATH: &str = "/api/v1/namespaces/default/configmaps";
const JOBS_PATH: &str = "/apis/kubeflow.org/v1/namespaces/default/pytorchjobs";

fn print(what: &str, took: &Samples) {
    println!("{what}: p50 {:.2} ms, p99 {:.2} ms", took.median() * 1e3, took.quantile(0.99) * 1e3);
}

/// Measures the submission of jobs. They are suspended, so neither server has pods to create.
async fn jobs() {
    let job = Job::shell("job", 1, "true").with("/spec/runPolicy", json!({"suspend": true}));
    let workload = Workload {
        kind: "PyTorchJobs",
        path: JOBS_PATH,
        object: job.manifest(),
        checked_field: "/spec/pytorchReplicaSpecs/Worker/template/spec/containers/0/command",
    };

    let cluster = Cluster::start(0, "");
    let Some(mut server) = peer::start() else {
        return creations::measure(&workload, &cluster, None).await;
    };
    peer::install_definitions(&mut server);
    let theirs = Api::beside(&server).await;
    creations::measure(&workload, &cluster, Some(&theirs)).await;
}

/// Measures the creation of ConfigMaps, and a list of 5,000 of them.
async fn config_maps() {
    let workload = Workload {
        kind: "ConfigMaps",
        path: CONFIG_MAPS_PATH,
        object: json!({"metadata": {}, "data": {"text": "x".repeat(400)}}),
        checked_field: "/data/text",
    };

    let cluster = Cluster::start(0, "");
    let Some(server) = peer::start() else {
        return creations::measure(&workload, &cluster, None).await;
    };
    let theirs = Api::beside(&server).await;
    creations::measure(&workload, &cluster, Some(&theirs)).await;

    let mut here = Api::of(&cluster).connect().await;
    let mut there = theirs.connect().await;
    let path = format!("{CONFIG_MAPS_PATH}?limit=5000");
    let mut took = [Samples::default(), Samples::default()];
    for _ in 0..15 {
        for (took, connection) in took.iter_mut().zip([&mut here, &mut there]) {
            let start = Instant::now();
            connection.request("GET", &path, "").await;
            took.add(start.elapsed());
        }
    }
    compare("a list of 5,000 ConfigMaps", &took[0], "kube-apiserver", &took[1]);
}

/// Measures the time from an update request until each watcher has received it.
async fn fan_out(api: &Api, watchers: usize) {
    let changes = if is_measurement() { 100 } else { 3 };
    let name = format!("watched-{watchers}");
    let map = |sent: &str| json!({"metadata": {"name": name}, "data": {"sent": sent}}).to_string();
    let mut writer = api.connect().await;
    writer.request("POST", CONFIG_MAPS_PATH, &map("")).await;

    let begin = Instant::now();
    let mut tasks = JoinSet::new();
    for _ in 0..watchers {
        let path = format!("{CONFIG_MAPS_PATH}?watch=1&fieldSelector=metadata.name={name}");
        let mut watch = api.connect().await.watch(&path).await;
        watch.event("ADDED").await;
        tasks.spawn(async move {
            let mut took = Vec::new();
            for _ in 0..changes {
                let event = watch.event("\"sent\":\"").await;
                let sent = event.split('"').next().and_then(|sent| sent.parse().ok());
                let sent = Duration::from_micros(sent.expect("a number"));
                took.push(begin.elapsed().saturating_sub(sent));
            }
            took
        });
    }

    let mut pace = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..changes {
        pace.tick().await;
        let sent = begin.elapsed().as_micros().to_string();
        writer.request("PUT", &format!("{CONFIG_MAPS_PATH}/{name}"), &map(&sent)).await;
    }

    let mut took = Samples::default();
    while let Some(done) = tasks.join_next().await {
        done.expect("no watcher panics").into_iter().for_each(|duration| took.add(duration));
    }

    print(&format!("a change heard by {watchers} watchers"), &took);
}

/// Lists the pods of unscheduled jobs.
async fn list(api: &Api, cluster: &Cluster) {
    let (jobs, each) = if is_measurement() { (100, 100) } else { (2, 3) };
    let mut connection = api.connect().await;
    for number in 0..jobs {
        let job = Job::shell(&format!("many-{number}"), each - 1, "true").write(cluster.path());
        let manifest = std::fs::read_to_string(job).expect("it was written");
        connection.request("POST", JOBS_PATH, &manifest).await;
    }
    let mut took = Samples::default();
    let mut size = 0;
    for _ in 0..rounds(10) {
        let start = Instant::now();
        let answer = connection.request("GET", "/api/v1/pods", "").await;
        took.add(start.elapsed());
        size = answer.len();
        let found = String::from_utf8_lossy(&answer).matches("\"phase\":\"Pending\"").count();
        assert_eq!(found, (jobs * each) as usize);
    }
    println!("a list of {} pods, {} KiB: {took}", jobs * each, size >> 10);
}

/// Measures watches and a list of pods.
async fn reads() {
    let cluster = Cluster::start(0, "");
    let api = Api::of(&cluster);
    for watchers in [1, 100, 1_000] {
        fan_out(&api, watchers).await;
    }
    list(&api, &cluster).await;
}

fn main() {
    println!("{}", describe_machine());
    // Each of the thousand watchers needs a file descriptor.
    let hard_limit = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: hard_limit, maximum: hard_limit })
        .expect("it is allowed");

    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");

    if is_selected("jobs") {
        runtime.block_on(Box::pin(jobs()));
    }
    if is_selected("config-maps") {
        runtime.block_on(Box::pin(config_maps()));
    }
    if is_selected("reads") {
        runtime.block_on(Box::pin(reads()));
    }
}
