//! Creates the same objects in Muster and in a kube-apiserver, in alternating rounds, and checks
//! that each server has stored them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use muster_benches::{Api, Cluster, Samples, cpu_time, is_measurement, record, rounds};
use serde_json::Value;
use tokio::task::JoinSet;

const CLIENT_COUNTS: [usize; 3] = [1, 64, 512];
const ROUND_COUNT: usize = 5;
/// A kube-apiserver delays creations during the first 5 s of a CustomResourceDefinition.
const PEER_WARM_UP: Duration = Duration::from_secs(6);

/// The object that clients create under different names.
pub(crate) struct Workload {
    /// The kind, in the plural.
    pub(crate) kind: &'static str,
    /// The path of the collection.
    pub(crate) path: &'static str,
    pub(crate) object: Value,
    /// The JSON pointer of a field that each stored object must have as it was sent.
    pub(crate) checked_field: &'static str,
}

/// A server, and the objects that it has acknowledged.
struct Server<'a> {
    name: &'static str,
    api: &'a Api,
    workload: &'a Workload,
    created: BTreeSet<String>,
}

/// The results of one server with one number of clients.
#[derive(Default)]
struct Results {
    /// The creations per second of each round.
    rates: Vec<f64>,
    latencies: Samples,
}

impl<'a> Server<'a> {
    fn new(name: &'static str, api: &'a Api, workload: &'a Workload) -> Self {
        Self { name, api, workload, created: BTreeSet::new() }
    }

    /// Runs one round, in which each client creates one object after the other.
    async fn create(&mut self, clients: usize, span: Duration, results: &mut Results) {
        // The handshakes are not timed, because their cost depends on the type of the server's key.
        let mut connections = Vec::new();
        for _ in 0..clients {
            connections.push(self.api.connect().await);
        }

        let mut tasks = JoinSet::new();
        let begin = Instant::now();
        for (client, mut connection) in connections.into_iter().enumerate() {
            let path = self.workload.path;
            let mut object = self.workload.object.clone();
            let prefix = format!("object-{}-{client}", self.created.len());
            tasks.spawn(async move {
                let mut created = Vec::new();
                while created.is_empty() || begin.elapsed() < span {
                    let name = format!("{prefix}-{}", created.len());
                    object["metadata"]["name"] = name.as_str().into();
                    let body = object.to_string();
                    let start = Instant::now();
                    connection.request("POST", path, &body).await;
                    created.push((name, start.elapsed()));
                }
                created
            });
        }
        let created = tasks.join_all().await;
        let elapsed = begin.elapsed();

        let mut count = 0_u32;
        for (name, latency) in created.into_iter().flatten() {
            self.created.insert(name);
            results.latencies.add(latency);
            count += 1;
        }
        results.rates.push(f64::from(count) / elapsed.as_secs_f64());
    }

    /// Lists the collection, and panics unless it has every object that was acknowledged.
    async fn check_stored(self) {
        let Workload { kind, path, object, checked_field } = self.workload;
        let expected = object.pointer(checked_field).expect("the object has the field");
        let count = self.created.len();
        let mut missing = self.created;

        let mut connection = self.api.connect().await;
        let mut page_path = format!("{path}?limit=2000");
        loop {
            let page = connection.request("GET", &page_path, "").await;
            let page: Value = serde_json::from_slice(&page).expect("a list is JSON");
            for item in page["items"].as_array().expect("a list has items") {
                let name = item["metadata"]["name"].as_str().expect("an object has a name");
                if missing.remove(name) {
                    assert_eq!(item.pointer(checked_field), Some(expected), "{name}");
                }
            }
            let token = page["metadata"]["continue"].as_str().unwrap_or_default();
            if token.is_empty() {
                break;
            }
            let encoded: String = form_urlencoded::byte_serialize(token.as_bytes()).collect();
            page_path = format!("{path}?limit=2000&continue={encoded}");
        }

        assert!(missing.is_empty(), "{} has lost {} {kind}", self.name, missing.len());
        println!("{} has stored all {count} {kind}", self.name);
    }
}

impl Results {
    fn print(&self, what: &str) {
        println!(
            "{what}: {} per second, p50 {:.2} ms, p99 {:.2} ms",
            summary(&self.rates, 0),
            self.latencies.median() * 1e3,
            self.latencies.quantile(0.99) * 1e3
        );
    }
}

/// Formats the median and the range of some values.
fn summary(values: &[f64], digits: usize) -> String {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let count = sorted.len();
    let median = sorted[count / 2];
    let least = sorted[0];
    let greatest = sorted[count - 1];
    format!("{median:.digits$} ({least:.digits$} to {greatest:.digits$}, n = {count})")
}

/// Waits until the coordinator uses less than a quarter of a core, so that work left over from its
/// round does not slow the peer down.
async fn wait_until_idle(cluster: &Cluster) {
    let coordinator = cluster.pids()[0];
    let interval = Duration::from_millis(200);
    let begin = Instant::now();
    loop {
        let before = cpu_time(coordinator);
        tokio::time::sleep(interval).await;
        if cpu_time(coordinator) - before < interval.as_secs_f64() / 4.0 {
            return;
        }
        assert!(begin.elapsed() < Duration::from_secs(60), "the coordinator stays busy");
    }
}

/// Measures the creations of Muster, and those of the peer if there is one.
pub(crate) async fn measure(workload: &Workload, cluster: &Cluster, peer: Option<&Api>) {
    let span = Duration::from_millis(if is_measurement() { 2_000 } else { 200 });
    let api = Api::of(cluster);
    let mut muster = Server::new("Muster", &api, workload);
    let mut peer = peer.map(|api| Server::new("kube-apiserver", api, workload));

    if let Some(peer) = &mut peer {
        peer.create(1, PEER_WARM_UP, &mut Results::default()).await;
    }
    muster.create(1, span, &mut Results::default()).await;

    for clients in CLIENT_COUNTS {
        let mut ours = Results::default();
        let mut theirs = Results::default();
        for _ in 0..rounds(ROUND_COUNT) {
            muster.create(clients, span, &mut ours).await;
            if let Some(peer) = &mut peer {
                wait_until_idle(cluster).await;
                peer.create(clients, span, &mut theirs).await;
            }
        }

        let what = format!("{} by {clients} clients", workload.kind);
        record(&format!("{what}, latency"), &ours.latencies);
        ours.print(&format!("{what}, Muster"));
        if peer.is_some() {
            theirs.print(&format!("{what}, kube-apiserver"));
            let pairs = ours.rates.iter().zip(&theirs.rates);
            let ratios: Vec<f64> = pairs.map(|(ours, theirs)| ours / theirs).collect();
            println!("{what}, ratio: {}", summary(&ratios, 2));
        }
    }

    muster.check_stored().await;
    if let Some(peer) = peer {
        peer.check_stored().await;
    }
}
