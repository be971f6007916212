//! Measures the Kubernetes API of one coordinator, with fsync: creations, watch latency, and a list
//! of 10,000 pods.
//!
//! Clients share the machine with the coordinator. Like kubectl they use TLS, each over its own
//! connection.

use std::time::{Duration, Instant};

use muster_benches::{Api, Cluster, Samples, compare, describe_machine, is_measurement, rounds};
use muster_tests::{Job, KubeApiserver};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::task::JoinSet;

const CONFIG_MAPS_PATH: &str = "/api/v1/namespaces/default/configmaps";
const JOBS_PATH: &str = "/apis/kubeflow.org/v1/namespaces/default/pytorchjobs";

fn print(what: &str, took: &Samples) {
    println!("{what}: p50 {:.2} ms, p99 {:.2} ms", took.median() * 1e3, took.quantile(0.99) * 1e3);
}

/// Clients that create one object after the other, for a while.
async fn create(api: &Api, what: &str, path: &str, object: &Value, clients: usize) -> f64 {
    let span = Duration::from_millis(if is_measurement() { 4_000 } else { 200 });
    let mut tasks = JoinSet::new();
    let begin = Instant::now();
    for client in 0..clients {
        let api = api.clone();
        let path = path.to_owned();
        let mut object = object.clone();
        let prefix = what.replace(' ', "-").to_lowercase();
        tasks.spawn(async move {
            let mut connection = api.connect().await;
            let mut took = Vec::new();
            // On a slow machine, connecting can take the whole span.
            while took.is_empty() || begin.elapsed() < span {
                let name = format!("{prefix}-{clients}-{client}-{}", took.len());
                object["metadata"]["name"] = name.into();
                let body = object.to_string();
                let start = Instant::now();
                connection.request("POST", &path, &body).await;
                took.push(start.elapsed());
            }
            took
        });
    }

    let mut took = Samples::default();
    let mut count = 0_u32;
    while let Some(done) = tasks.join_next().await {
        for duration in done.expect("no client panics") {
            took.add(duration);
            count += 1;
        }
    }

    let rate = f64::from(count) / begin.elapsed().as_secs_f64();
    print(&format!("{what} by {clients} clients: {rate:.0}/s"), &took);
    rate
}

/// Measures both servers alternately: creations, and a list of 5,000 objects.
async fn beside(ours: &Api, theirs: &Api, map: &Value) {
    for clients in [1, 64, 512] {
        let mut ratios = Vec::new();
        for round in 0..5 {
            let muster =
                create(ours, &format!("muster {round}"), CONFIG_MAPS_PATH, map, clients).await;
            let other =
                create(theirs, &format!("kubernetes {round}"), CONFIG_MAPS_PATH, map, clients)
                    .await;
            ratios.push(muster / other);
        }
        ratios.sort_by(f64::total_cmp);
        println!("config maps by {clients} clients: {:.2} times ({ratios:.2?})", ratios[2]);
    }
    let mut here = ours.connect().await;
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
    compare("a list of 5,000 config maps", &took[0], "kube-apiserver", &took[1]);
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

fn main() {
    println!("{}", describe_machine());
    // Each of the thousand watchers needs a file descriptor.
    let hard_limit = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: hard_limit, maximum: hard_limit })
        .expect("it is allowed");

    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let cluster = Cluster::start(0, "");
    let api = Api::of(&cluster);
    let manifest = Job::shell("job", 0, "true")
        .with("/spec/runPolicy", json!({"suspend": true}))
        .write(cluster.path());
    let manifest = std::fs::read(manifest).expect("it was written");
    let job: Value = serde_json::from_slice(&manifest).expect("it is JSON");

    let map = json!({"metadata": {}, "data": {"text": "x".repeat(400)}});
    runtime.expect("a runtime").block_on(async {
        match is_measurement().then(KubeApiserver::start) {
            Some(Ok(server)) => beside(&api, &Api::beside(&server).await, &map).await,
            Some(Err(reason)) => eprintln!("skipped: a kube-apiserver beside it: {reason}"),
            None => {}
        }
        for watchers in [1, 100, 1_000] {
            fan_out(&api, watchers).await;
        }
        for clients in [1, 64, 512] {
            create(&api, "config maps", CONFIG_MAPS_PATH, &map, clients).await;
            create(&api, "suspended PyTorchJobs", JOBS_PATH, &job, clients).await;
        }
        list(&api, &cluster).await;
    });
}
