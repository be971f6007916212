//! Measures one leader with many agents: the start and the checkpoint barriers of one gang on all
//! agents, 1,000 agents with 16 replicas each, and the recovery of a state with 100,000 replicas.
//!
//! The agents are simulated in this process, which shares the machine with the coordinator. They
//! use the real protocol and run no processes.

use std::time::{Duration, Instant};

use muster_benches::{
    Cluster, Samples, cpu_time, describe_machine, is_measurement, resident_bytes, rounds,
};
use muster_client::{Client, Credentials, api};
use muster_tests::{Job, until};
use serde_json::json;
use tokio::runtime::Runtime;

use agents::Agents;

mod agents;

/// A coordinator whose agents all have running replicas.
struct LoadedCluster {
    cluster: Cluster,
    agents: Agents,
    count: usize,
    /// Its resident memory: alone, with agents, and with their replicas.
    memory: [u64; 3],
    /// From the first submission until all replicas were told to run.
    start: Duration,
}

impl LoadedCluster {
    fn start(runtime: &Runtime, count: usize, each: usize, jobs: usize) -> Self {
        let cluster = Cluster::start(0, "");
        let pid = cluster.pids()[0];
        let token = cluster.secret();
        let alone = resident_bytes(pid);
        let client = Client::new(cluster.server(), Credentials::plain(&token).expect("a token"));
        let client = client.expect("an address");
        let agents = Agents::connect(runtime, cluster.server(), &token, count, each);
        until("all agents are connected", || {
            let status = runtime.block_on(client.status()).ok()?;
            (status.sessions as usize == count).then_some(())
        });
        let connected = resident_bytes(pid);
        let began = Instant::now();
        for number in 0..jobs {
            let workers = u32::try_from(count * each / jobs - 1).expect("few");
            let job = Job::shell(&format!("job-{number}"), workers, "true");
            let job = job.each_template(|template| {
                template["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": 1}});
            });
            let manifest = std::fs::read(job.write(cluster.path())).expect("it was written");
            let request = api::ApplyRequest { manifest, ..api::ApplyRequest::default() };
            let reply = runtime.block_on(client.apply(request)).expect("it is accepted");
            assert!(reply.refused.is_empty(), "{:?}", reply.refused);
        }
        until("all replicas run", || (agents.running() == count * each).then_some(()));
        let memory = [alone, connected, resident_bytes(pid)];
        Self { cluster, agents, count, memory, start: began.elapsed() }
    }

    /// Measures the time from the first acknowledgement until every replica is notified of the
    /// commit.
    fn barriers(&self, runtime: &Runtime) -> Samples {
        let mut samples = Samples::default();
        let barrier = &self.agents.barrier;
        for step in 1..=rounds(100) {
            let start = Instant::now();
            barrier.step.send_replace(step as u64);
            let mut heard = barrier.heard.subscribe();
            let all = heard.wait_for(|heard| *heard == step * self.agents.running());
            let waited = runtime.block_on(tokio::time::timeout(Duration::from_secs(120), all));
            assert!(waited.is_ok(), "step {step} is not committed");
            samples.add(start.elapsed());
        }
        samples
    }

    /// Returns the fraction of a core that the coordinator uses for heartbeats alone.
    fn heartbeats(&self, span: Duration) -> f64 {
        let pid = self.cluster.pids()[0];
        let start = Instant::now();
        let before = cpu_time(pid);
        until("the time is over", || (start.elapsed() >= span).then_some(()));
        (cpu_time(pid) - before) / start.elapsed().as_secs_f64()
    }

    /// Returns the time until `each` exits on every agent are committed.
    fn end(&self, each: usize) -> Duration {
        let start = Instant::now();
        self.agents.end(each);
        while self.agents.settled() < self.count {
            std::thread::yield_now();
            assert!(start.elapsed() < Duration::from_secs(120), "the ends are not committed");
        }
        start.elapsed()
    }
}

fn main() {
    println!("{}", describe_machine());
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    // Clients need a runtime context to connect.
    let _within = runtime.enter();
    let gangs =
        if is_measurement() { &[(1_000, 1), (4_000, 1), (1_250, 8)][..] } else { &[(4, 2)] };
    for &(agents, each) in gangs {
        let gang = LoadedCluster::start(&runtime, agents, each, 1);
        let barriers = gang.barriers(&runtime);
        let [median, p99] = [0.5, 0.99].map(|share| barriers.quantile(share) * 1000.0);
        let size = agents * each;
        let start = gang.start.as_secs_f64();
        println!(
            "a gang of {size} on {agents} agents: start {start:.2} s; barrier {median:.0} ms, p99 \
             {p99:.0} ms"
        );
    }
    let (agents, replicas, ends) = if is_measurement() { (1_000, 16, 10) } else { (4, 4, 2) };
    let busy = LoadedCluster::start(&runtime, agents, replicas, agents);
    let [alone, connected, full] = busy.memory.map(|bytes| bytes as f64 / 1024.0);
    println!("memory per agent: {:.1} KiB", (connected - alone) / agents as f64);
    println!("memory per replica: {:.1} KiB", (full - connected) / (agents * replicas) as f64);
    let span = Duration::from_secs(if is_measurement() { 30 } else { 1 });
    println!("heartbeats of {agents} agents: {:.1} % of a core", busy.heartbeats(span) * 100.0);
    let took = busy.end(ends).as_secs_f64();
    println!("{} ends reported at once: committed after {took:.3} s", agents * ends);
    drop(busy);

    let (agents, replicas) = if is_measurement() { (100, 1_000) } else { (2, 4) };
    let mut busy = LoadedCluster::start(&runtime, agents, replicas, agents);
    for _ in 0..rounds(5) {
        let took = busy.cluster.recover().as_secs_f64();
        println!("{} replicas: ready {took:.3} s after kill -9 and a new start", agents * replicas);
    }
}
