//! Replays the two generators of Kueue's scheduler performance test against a real coordinator with
//! its durable log. The agents are simulated in this process.
//!
//! An argument of `baseline` or `large-scale` runs only that generator.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use muster_benches::{Cluster, cpu_time, describe_machine, is_measurement};
use muster_client::{Client, Credentials, api};
use muster_tests::{until, until_within};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;

use agent::{COMMAND_PREFIX, JobRecord, Record};

mod agent;

const KUEUE: &str = "kueue.x-k8s.io/v1beta2";

/// The cores of each queue, and how many more it may borrow.
const NOMINAL_QUOTA: u64 = 20;
const BORROWING_LIMIT: u64 = 100;

/// Jobs that arrive at the same instant are submitted together, at most this many in a request.
const MAX_BATCH: usize = 100;
const MAX_REQUESTS_IN_FLIGHT: usize = 16;

/// The jobs of one size that every queue gets.
struct Class {
    name: &'static str,
    cores: u64,
    priority: i32,
    count: u64,
    interval_ms: u64,
    run_time_ms: u64,
}

struct Generator {
    name: &'static str,
    cohorts: usize,
    queues_per_cohort: usize,
    classes: [Class; 3],
}

/// One job of a generator.
struct Arrival<'g> {
    at: Duration,
    queue: usize,
    class: &'g Class,
}

impl Generator {
    /// `timings` has the count, the interval and the run time of the small, medium and large jobs.
    fn new(
        name: &'static str,
        cohorts: usize,
        queues_per_cohort: usize,
        timings: [[u64; 3]; 3],
    ) -> Self {
        let class = |name, cores, priority, [count, interval_ms, run_time_ms]: [u64; 3]| Class {
            name,
            cores,
            priority,
            count,
            interval_ms,
            run_time_ms,
        };
        let [small, medium, large] = timings;
        let classes = [
            class("small", 1, 50, small),
            class("medium", 5, 100, medium),
            class("large", 20, 200, large),
        ];
        Self { name, cohorts, queues_per_cohort, classes }
    }

    fn queues(&self) -> usize {
        self.cohorts * self.queues_per_cohort
    }

    fn configuration(&self) -> Vec<Value> {
        let mut objects = vec![
            json!({"apiVersion": KUEUE, "kind": "ResourceFlavor", "metadata": {"name": "default"}}),
            // Kueue has no minimum run time.
            json!({"apiVersion": "muster.dev/v1", "kind": "SchedulerConfig", "metadata": {"name": "default"},
                "spec": {"minRunTime": "0s"}}),
        ];
        objects.extend(self.classes.iter().map(|class| {
            json!({"apiVersion": KUEUE, "kind": "WorkloadPriorityClass", "metadata": {"name": class.name},
                "value": class.priority})
        }));
        let quota = json!({"name": "cpu", "nominalQuota": NOMINAL_QUOTA, "borrowingLimit": BORROWING_LIMIT});
        for queue in 0..self.queues() {
            let name = format!("q{queue}");
            let spec = json!({
                "cohortName": format!("c{}", queue / self.queues_per_cohort),
                "namespaceSelector": {},
                "preemption": {"reclaimWithinCohort": "Any", "withinClusterQueue": "LowerPriority"},
                "resourceGroups": [{"coveredResources": ["cpu"], "flavors": [{"name": "default", "resources": [quota]}]}],
            });
            objects.extend([
                json!({"apiVersion": KUEUE, "kind": "ClusterQueue", "metadata": {"name": name}, "spec": spec}),
                json!({"apiVersion": KUEUE, "kind": "LocalQueue", "metadata": {"name": "default", "namespace": name},
                    "spec": {"clusterQueue": name}}),
            ]);
        }
        objects
    }

    fn arrivals(&self) -> Vec<Arrival<'_>> {
        let mut arrivals = Vec::new();
        for class in &self.classes {
            for number in 1..=class.count {
                let at = Duration::from_millis(number * class.interval_ms);
                arrivals.extend((0..self.queues()).map(|queue| Arrival { at, queue, class }));
            }
        }
        arrivals.sort_by_key(|arrival| arrival.at);
        arrivals
    }
}

fn manifest(index: usize, arrival: &Arrival<'_>) -> Value {
    let container = json!({
        "name": "main",
        "image": "busybox",
        "command": [format!("{COMMAND_PREFIX}{index}")],
        "resources": {"requests": {"cpu": arrival.class.cores}},
    });
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": format!("job-{index}"),
            "namespace": format!("q{}", arrival.queue),
            "labels": {"kueue.x-k8s.io/priority-class": arrival.class.name},
        },
        "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}},
    })
}

fn request(objects: impl IntoIterator<Item = Value>) -> api::ApplyRequest {
    let manifest =
        objects.into_iter().flat_map(|object| format!("{object}\n").into_bytes()).collect();
    api::ApplyRequest { manifest, ..api::ApplyRequest::default() }
}

async fn apply(client: &Client, request: api::ApplyRequest) {
    let reply = client.apply(request).await.expect("the coordinator answers");
    assert!(reply.refused.is_empty(), "{:?}", reply.refused);
}

/// The requests that submit the jobs, each with its time.
fn submissions(arrivals: &[Arrival<'_>]) -> Vec<(Duration, api::ApplyRequest)> {
    let numbered: Vec<_> = arrivals.iter().enumerate().collect();
    let instants = numbered.chunk_by(|(_, first), (_, second)| first.at == second.at);
    let batches = instants.flat_map(|jobs| jobs.chunks(MAX_BATCH));
    let submission = |batch: &[(usize, &Arrival<'_>)]| {
        (batch[0].1.at, request(batch.iter().map(|(index, arrival)| manifest(*index, arrival))))
    };
    batches.map(submission).collect()
}

fn measure(runtime: &Runtime, generator: &Generator) {
    let arrivals = generator.arrivals();
    let submissions = submissions(&arrivals);
    let job = |arrival: &Arrival<'_>| JobRecord {
        run_time: Duration::from_millis(arrival.class.run_time_ms),
        admitted: None,
        has_finished: false,
    };
    let record = Record { jobs: arrivals.iter().map(job).collect(), ..Record::default() };
    let record = Arc::new(Mutex::new(record));

    let cluster = Cluster::start(0, "");
    let server = cluster.server();
    let token = cluster.secret();
    let client =
        Client::new(server, Credentials::plain(&token).expect("a token")).expect("an address");
    // Kueue's test has no nodes. These have twice the room of the quotas, so only the quotas limit.
    let cores = NOMINAL_QUOTA * generator.queues_per_cohort as u64;
    let agents = 2 * generator.cohorts;
    for number in 0..agents {
        runtime.spawn(agent::run(
            server.to_owned(),
            token.clone(),
            number,
            cores,
            Arc::clone(&record),
        ));
    }
    until("all agents are connected", || {
        (runtime.block_on(client.status()).ok()?.sessions as usize == agents).then_some(())
    });
    for objects in generator.configuration().chunks(MAX_BATCH) {
        runtime.block_on(apply(&client, request(objects.iter().cloned())));
    }

    let start = Instant::now();
    let cpu_before = cpu_time(cluster.pids()[0]);
    let submitted = runtime.block_on(async {
        let permits = Arc::new(Semaphore::new(MAX_REQUESTS_IN_FLIGHT));
        let mut requests = tokio::task::JoinSet::new();
        for (at, request) in submissions {
            tokio::time::sleep_until((start + at).into()).await;
            let permit = Arc::clone(&permits).acquire_owned().await.expect("it stays open");
            let client = client.clone();
            requests.spawn(async move {
                apply(&client, request).await;
                drop(permit);
            });
        }
        requests.join_all().await;
        start.elapsed()
    });
    let lock = || record.lock().expect("no thread panics");
    until_within(Duration::from_secs(3600), "all jobs have finished", || {
        (lock().finished == arrivals.len()).then_some(())
    });

    let cpu = cpu_time(cluster.pids()[0]) - cpu_before;
    let record = lock();
    println!(
        "{}: {} jobs in {} queues finished after {:.1} s; submitted after {:.1} s; {} preemptions; \
         coordinator {cpu:.1} s of CPU",
        generator.name,
        arrivals.len(),
        generator.queues(),
        (record.last_finish.unwrap_or(start) - start).as_secs_f64(),
        submitted.as_secs_f64(),
        record.preemptions,
    );
    for class in &generator.classes {
        let jobs = arrivals
            .iter()
            .zip(&record.jobs)
            .filter(|(arrival, _)| arrival.class.name == class.name);
        let waits = jobs.filter_map(|(arrival, job)| Some(job.admitted? - (start + arrival.at)));
        let mean = waits.sum::<Duration>().as_secs_f64()
            / (class.count as usize * generator.queues()) as f64;
        println!(
            "  mean time from arrival to the last admission, {} jobs: {mean:.2} s",
            class.name
        );
    }
}

fn main() {
    println!("{}", describe_machine());
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    // Clients need a runtime context to connect.
    let _within = runtime.enter();
    if !is_measurement() {
        let timings = [[20, 10, 100], [4, 50, 100], [2, 120, 200]];
        return measure(&runtime, &Generator::new("smoke test", 1, 2, timings));
    }
    let generators = [
        Generator::new("baseline", 5, 6, [[350, 100, 200], [100, 500, 500], [50, 1200, 1000]]),
        Generator::new("large-scale", 10, 100, [[35, 60, 150], [11, 300, 350], [4, 700, 700]]),
    ];
    let only = std::env::args().skip(1).find(|argument| !argument.starts_with('-'));
    for generator in generators.iter().filter(|it| only.as_ref().is_none_or(|name| name == it.name))
    {
        measure(&runtime, generator);
    }
}
