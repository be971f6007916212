//! Measures the Kubernetes operator beside a bare client, on a real API server: how fast it creates
//! the pods of a large job, how fast it deletes a gang after a failure, and its memory.
//!
//! The bare client sends only the requests that the task needs, with the operator's account. No
//! pod runs: the benchmark writes their status.

use std::time::{Duration, Instant};

use muster_benches::{
    Api, Connection, Samples, compare, describe_machine, is_measurement, resident_bytes, rounds,
};
use muster_tests::{Job, Kubernetes, OPERATOR_NAMESPACE};
use serde_json::{Value, json};
use tokio::task::JoinSet;

const JOBS: &str = "/apis/kubeflow.org/v1/namespaces/default/pytorchjobs";
const PODS: &str = "/api/v1/namespaces/default/pods";
/// The operator's default for `--max-requests`.
const CONCURRENT_REQUESTS: usize = 32;
/// The size of the gangs in which a rank fails.
const GANG_SIZE: usize = 8;
/// A pause after each failure, so that what follows from it does not delay the next.
const FAILURE_INTERVAL: Duration = Duration::from_millis(100);
const PEER: &str = "a bare client";

struct Bench<'a> {
    cluster: &'a Kubernetes,
    /// Submits jobs, writes the status of pods, and watches.
    admin: Api,
    /// The bare client.
    client: Api,
    operator: u32,
}

struct Call {
    method: &'static str,
    path: String,
    body: String,
}

/// Returns a job whose pods have the label `bench=NAME`, and these further fields in their spec.
fn job(name: &str, replicas: usize, fields: &Value) -> Value {
    let workers = u32::try_from(replicas - 1).expect("a small number");
    let job = Job::new(name, workers, &["python", "train.py"]).each_template(|template| {
        template["metadata"] = json!({"labels": {"bench": name}});
        for (field, value) in fields.as_object().into_iter().flatten() {
            template["spec"][field] = value.clone();
        }
    });
    job.manifest()
}

fn pod_name(job: &str, rank: usize) -> String {
    match rank {
        0 => format!("{job}-master-0"),
        _ => format!("{job}-worker-{}", rank - 1),
    }
}

/// Returns requests for the pods of a gang that the operator does not know, and that are otherwise
/// like `model`.
fn copies(model: &Value, name: &str, count: usize) -> Vec<Call> {
    let mut labels = model["metadata"]["labels"].clone();
    labels["bench"] = name.into();
    // The operator watches the pods that have this label.
    labels.as_object_mut().expect("it has labels").remove("training.kubeflow.org/operator-name");
    let create = |rank| {
        let metadata = json!({
            "name": pod_name(name, rank),
            "labels": labels,
            "annotations": model["metadata"]["annotations"],
            "ownerReferences": model["metadata"]["ownerReferences"],
        });
        let body = json!({"metadata": metadata, "spec": model["spec"]}).to_string();
        Call { method: "POST", path: PODS.to_owned(), body }
    };
    (0..count).map(create).collect()
}

fn status(pod: &str, phase: &str, state: &Value) -> Call {
    let container = json!({
        "name": "pytorch", "image": "busybox", "imageID": "", "restartCount": 0,
        "ready": phase == "Running", "state": state,
    });
    let body = json!({"status": {"phase": phase, "containerStatuses": [container]}}).to_string();
    Call { method: "PATCH", path: format!("{PODS}/{pod}/status"), body }
}

/// Sends the calls over all connections at once.
async fn send_all(connections: &mut Vec<Connection>, calls: Vec<Call>) {
    let mut shares: Vec<Vec<Call>> = connections.iter().map(|_| Vec::new()).collect();
    for (index, call) in calls.into_iter().enumerate() {
        shares[index % connections.len()].push(call);
    }
    let mut tasks = JoinSet::new();
    for (mut connection, share) in connections.drain(..).zip(shares) {
        tasks.spawn(async move {
            for call in share {
                connection.request(call.method, &call.path, &call.body).await;
            }
            connection
        });
    }
    connections.extend(tasks.join_all().await);
}

/// The server closes idle connections, so callers open only as many as they use, just before that.
async fn connect(api: &Api, count: usize) -> Vec<Connection> {
    let mut connections = Vec::new();
    for _ in 0..count {
        connections.push(api.connect().await);
    }
    connections
}

/// A watch of a gang's pods. It resumes when the server ends it, as a busy server does.
struct Watch {
    api: Api,
    path: String,
    version: String,
    connection: Connection,
}

impl Watch {
    async fn start(api: &Api, name: &str) -> Self {
        let path = format!("{PODS}?watch=true&labelSelector=bench%3D{name}&resourceVersion=");
        let connection = api.connect().await.watch(&format!("{path}0")).await;
        Self { api: api.clone(), path, version: "0".to_owned(), connection }
    }

    /// Waits for the next event that contains `marker`, and returns the text after it.
    async fn event(&mut self, marker: &str) -> String {
        loop {
            let Some(event) = self.connection.next_event().await else {
                let path = format!("{}{}", self.path, self.version);
                self.connection = self.api.connect().await.watch(&path).await;
                continue;
            };
            let (_, rest) =
                event.split_once(r#""resourceVersion":""#).unwrap_or_else(|| panic!("{event}"));
            self.version = rest.chars().take_while(char::is_ascii_digit).collect();
            if let Some((_, after)) = event.split_once(marker) {
                return after.to_owned();
            }
        }
    }
}

/// Waits for `count` events that contain `marker`.
async fn events(watch: &mut Watch, marker: &str, count: usize) {
    for _ in 0..count {
        watch.event(marker).await;
    }
}

impl Bench<'_> {
    async fn watch(&self, name: &str) -> Watch {
        Watch::start(&self.admin, name).await
    }

    fn print_memory(&self, situation: &str) {
        let megabytes = resident_bytes(self.operator) / 1_000_000;
        println!("| resident memory {situation} | {megabytes} MB | | |");
    }

    /// Creates large jobs, whose pods stay. So the last one leaves the operator with 10,000.
    async fn creation(&self) {
        let replicas = if is_measurement() { 1_000 } else { 10 };
        // No scheduler has this name, so none competes for the processors.
        let fields = json!({"schedulerName": "none"});
        let [mut ours, mut theirs, mut released] = [(); 3].map(|()| Samples::default());
        for round in 0..rounds(10) {
            let name = format!("large-{round}");
            let mut watch = self.watch(&name).await;
            let mut admin = self.admin.connect().await;
            let manifest = job(&name, replicas, &fields);
            let started = Instant::now();
            admin.request("POST", JOBS, &manifest.to_string()).await;
            events(&mut watch, r#""type":"ADDED""#, replicas).await;
            let created = started.elapsed();
            events(&mut watch, r#""type":"MODIFIED""#, replicas).await;
            if round >= rounds(5) {
                continue;
            }
            ours.add(created);
            released.add(started.elapsed());

            let model = self.cluster.get(&format!("{PODS}/{}", pod_name(&name, 1))).ok();
            let name = format!("bare-{round}");
            let mut watch = self.watch(&name).await;
            let calls = copies(&model, &name, replicas);
            let mut client = connect(&self.client, CONCURRENT_REQUESTS).await;
            let started = Instant::now();
            let seen = events(&mut watch, r#""type":"ADDED""#, replicas);
            tokio::join!(send_all(&mut client, calls), seen);
            theirs.add(started.elapsed());
        }
        compare(&format!("{replicas} pods are created"), &ours, PEER, &theirs);
        println!("| the same, until their scheduling gates are removed | {released} | | |");
        self.print_memory(&format!("with {} pods", replicas * rounds(10)));
    }

    /// Starts gangs on simulated nodes, and returns the pod of one rank.
    async fn start_gangs(&self, names: &[String]) -> Value {
        let fields = json!({
            "nodeSelector": {Kubernetes::SIMULATED: "true"},
            "tolerations": [{"key": Kubernetes::SIMULATED, "operator": "Exists"}],
        });
        for name in names {
            self.cluster.post(JOBS, &job(name, GANG_SIZE, &fields)).ok();
        }
        let mut kubelet = connect(&self.admin, GANG_SIZE).await;
        for name in names {
            let pods: Vec<String> = (0..GANG_SIZE).map(|rank| pod_name(name, rank)).collect();
            for pod in &pods {
                let path = format!("{PODS}/{pod}");
                self.cluster.wait_for(&path, |pod| pod.json()["spec"]["nodeName"].is_string());
            }
            let running = pods.iter().map(|pod| status(pod, "Running", &json!({"running": {}})));
            send_all(&mut kubelet, running.collect()).await;
        }
        let last = names.last().expect("there is a gang");
        self.cluster.wait_for(&format!("{JOBS}/{last}"), |job| job.body.contains("JobRunning"));
        self.cluster.get(&format!("{PODS}/{}", pod_name(last, 0))).ok()
    }

    /// Fails the last rank of a gang, and returns the time until all other pods are terminating.
    /// The bare client deletes them if it is given, and the operator otherwise.
    async fn fail(&self, name: &str, client: Option<&mut Vec<Connection>>) -> Duration {
        let mut watch = self.watch(name).await;
        let mut kubelet = self.admin.connect().await;
        events(&mut watch, r#""type":"ADDED""#, GANG_SIZE).await;
        let failed = pod_name(name, GANG_SIZE - 1);
        let failure = status(&failed, "Failed", &json!({"terminated": {"exitCode": 137}}));
        let mut others: Vec<String> = (0..GANG_SIZE - 1).map(|rank| pod_name(name, rank)).collect();
        let delete = |pod: &String| Call {
            method: "DELETE",
            path: format!("{PODS}/{pod}?gracePeriodSeconds=3"),
            body: String::new(),
        };
        let deletions = others.iter().map(delete).collect();
        tokio::time::sleep(FAILURE_INTERVAL).await;

        let started = Instant::now();
        kubelet.request(failure.method, &failure.path, &failure.body).await;
        if let Some(client) = client {
            watch.event(r#""phase":"Failed""#).await;
            send_all(client, deletions).await;
        }
        while !others.is_empty() {
            let event = watch.event(r#""metadata":{"name":""#).await;
            if event.contains(r#""deletionTimestamp":""#) {
                others.retain(|pod| !event.starts_with(&format!("{pod}\"")));
            }
        }
        started.elapsed()
    }

    async fn reaction(&self) {
        self.cluster.add_simulated_nodes(10);
        let names: Vec<String> = (0..rounds(100)).map(|round| format!("gang-{round}")).collect();
        let model = self.start_gangs(&names).await;
        let mut client = connect(&self.client, GANG_SIZE).await;
        let mut ours = Samples::default();
        let mut theirs = Samples::default();
        for name in &names {
            ours.add(self.fail(name, None).await);
            let name = format!("bare-{name}");
            send_all(&mut client, copies(&model, &name, GANG_SIZE)).await;
            theirs.add(self.fail(&name, Some(&mut client)).await);
        }
        let what = format!("from a rank's failure to the deletion of a gang of {GANG_SIZE}");
        compare(&what, &ours, PEER, &theirs);
        let [ours, theirs] = [ours, theirs].map(|samples| samples.quantile(0.99));
        println!(
            "| the same, 99th percentile | {ours:.3} s | {PEER}: {theirs:.3} s | {:.2} |",
            theirs / ours
        );
    }
}

fn main() {
    let part = std::env::args().skip(1).find(|argument| !argument.starts_with('-'));
    let is_chosen = |name: &str| part.as_ref().is_none_or(|part| part == name);
    println!("{}", describe_machine());

    // Each part has its own cluster, so that it finds no pods of the other.
    for name in ["reaction", "creation"].into_iter().filter(|name| is_chosen(name)) {
        let Some(cluster) = Kubernetes::start() else { return };
        cluster.apply_generated(&["crds"]);
        cluster.install_chart(&["replicas=0"]);
        let mut operator = cluster.run_operator("operator", None, &[]);
        let operator = operator.pid().expect("the operator runs");
        let lease = format!(
            "/apis/coordination.k8s.io/v1/namespaces/{OPERATOR_NAMESPACE}/leases/muster-operator"
        );
        cluster.wait_for(&lease, |lease| lease.code == 200);

        let measure = || async {
            let client = Api::of_kubernetes(&cluster, &cluster.operator_token());
            let admin = Api::of_kubernetes(&cluster, cluster.token());
            let bench = Bench { cluster: &cluster, admin, client, operator };
            // By now, all its watches are open.
            tokio::time::sleep(Duration::from_secs(2)).await;
            bench.print_memory("without jobs");
            match name {
                "reaction" => bench.reaction().await,
                _ => bench.creation().await,
            }
        };

        cluster.in_network(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(measure());
        });
    }
}
