//! The time of a decision and the scheduler's memory, with 12,500 nodes, 140,000 running replicas
//! and 50,000 waiting jobs of 1,000 users.
//!
//! A decision is the end of a job, a new submission, a round, and the updates that follow from it.
//! The argument `queues` adds 200 queues in 20 cohorts, and `priorities` three priority classes and
//! preemptible jobs.

mod fixtures;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_model::queues::{FlavorName, PriorityClass, QueueName, SchedulerConfig};
use muster_model::{
    Action, Admission, Demand, JobId, JobView, Millis, NodeId, Nomination, ResourceName, Slot,
    Timestamp,
};
use muster_scheduler::Cluster;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

const NODE_COUNT: u32 = 12_500;
const RUNNING_REPLICAS: usize = 140_000;
const WAITING_JOBS: usize = 50_000;
const USER_COUNT: u64 = 1_000;
const QUEUE_COUNT: u64 = 200;
const DECISION_COUNT: usize = 1_000;
const DECISION_INTERVAL: Millis = Millis(200);
const START: Timestamp = Timestamp(30 * 24 * 3_600_000);

/// What a job's view is built from, so that the benchmark's own memory stays small.
#[derive(Clone, Copy)]
struct Spec {
    user: u64,
    replicas: u32,
    gpus: u64,
    cores: u64,
    hours: u64,
    class: u8,
    submitted: Timestamp,
}

struct Bench {
    cluster: Cluster,
    random: Xoshiro256PlusPlus,
    has_queues: bool,
    has_priorities: bool,
    specs: Vec<Spec>,
    running: Vec<JobId>,
    /// The victims that stop before the next decision.
    victims: Vec<JobId>,
    now: Timestamp,
}

fn main() {
    if !fixtures::is_measurement() {
        return;
    }

    let has = |word: &str| std::env::args().any(|argument| argument == word);
    let mut bench = Bench {
        cluster: Cluster::default(),
        random: Xoshiro256PlusPlus::seed_from_u64(1),
        has_queues: has("queues"),
        has_priorities: has("priorities"),
        specs: Vec::new(),
        running: Vec::new(),
        victims: Vec::new(),
        now: START,
    };

    let start = fixtures::cpu_time();
    bench.fill();
    println!("loading {} jobs: {:.2?}", bench.specs.len(), fixtures::cpu_time() - start);
    let mut actions: BTreeMap<&str, usize> = BTreeMap::new();
    let mut times: Vec<Duration> =
        (0..DECISION_COUNT).map(|_| bench.decide(&mut actions)).collect();
    times.sort_unstable();

    let [median, p99, longest] =
        [DECISION_COUNT / 2, DECISION_COUNT * 99 / 100, DECISION_COUNT - 1].map(|at| times[at]);
    println!("decision: median {median:.2?}, p99 {p99:.2?}, longest {longest:.2?}; {actions:?}");
    println!("peak memory: {}", peak_memory());

    let start = fixtures::cpu_time();
    let explained = bench.cluster.outlook(bench.now).len();
    println!("outlook of {explained} jobs: {:.2?}", fixtures::cpu_time() - start);
}

fn peak_memory() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let peak =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    let megabytes =
        peak.and_then(|peak| peak.parse::<u64>().ok()).map(|peak| peak * 1024 / 1_000_000);
    megabytes.map_or("unknown".into(), |megabytes| format!("{megabytes} MB"))
}

impl Bench {
    /// Takes all GPUs with jobs of 1 or 2, and adds jobs without GPUs up to the number of replicas.
    fn fill(&mut self) {
        self.cluster.set_config(self.config());
        for id in 0..NODE_COUNT {
            let mut node = fixtures::node(id, 8);
            node.capacity = node.capacity.with("cpu", 128_000).with("memory", 1 << 40);
            self.cluster.set_node(node);
            let sizes: &[u64] = if id % 4 == 0 { &[2, 2, 2, 2] } else { &[1; 8] };
            for gpus in sizes.iter() {
                self.add_running(NodeId(id), *gpus);
            }
        }
        for index in self.running.len()..RUNNING_REPLICAS {
            self.add_running(NodeId(index as u32 % NODE_COUNT), 0);
        }
        for _ in 0..WAITING_JOBS {
            let age = self.random.random_range(0..8 * 3_600_000);
            self.add_waiting(Timestamp(START.0 - age));
        }
    }

    fn config(&self) -> SchedulerConfig {
        let mut config = SchedulerConfig::default();
        if self.has_priorities {
            for value in 0..3 {
                let class = PriorityClass { value, ..PriorityClass::default() };
                config.priority_classes.insert(format!("class-{value}"), class);
            }
        }

        let queue_count = if self.has_queues { QUEUE_COUNT } else { 0 };
        for index in 0..queue_count {
            let spec = fixtures::QueueSpec {
                name: format!("queue-{index}"),
                cohort: format!("cohort-{}", index / 10),
                resource: "nvidia.com/gpu",
                nominal: u64::from(NODE_COUNT) * 8 / QUEUE_COUNT,
                borrowing_limit: None,
                weight: None,
            };
            fixtures::add_queue(&mut config, spec);
        }

        config
    }

    fn add(&mut self, replicas: u32, gpus: u64, submitted: Timestamp) -> JobId {
        self.specs.push(Spec {
            user: self.random.random_range(0..USER_COUNT),
            replicas,
            gpus,
            cores: gpus.max(1) * self.random.random_range(1..=8),
            hours: [4, 12, 24, 72, 168, 0][self.random.random_range(0..6)],
            class: self.random.random_range(0..4),
            submitted,
        });
        JobId(self.specs.len() as u64 - 1)
    }

    fn add_running(&mut self, node: NodeId, gpus: u64) {
        let since = Timestamp(START.0 - self.random.random_range(0..4 * 3_600_000));
        let id = self.add(1, gpus, since);
        let Spec { user, class, .. } = self.specs[id.0 as usize];
        let flavor = (ResourceName::nvidia_gpu(), FlavorName("default".into()));
        let admission = Admission {
            queue: self.has_queues.then(|| QueueName(format!("queue-{}", user % QUEUE_COUNT))),
            flavors: self.has_queues.then_some(flavor).into_iter().collect(),
            priority: if self.has_priorities { i32::from(class % 3) } else { 0 },
            ..Admission::default()
        };
        self.place(id, &[node.into()], admission, since);
    }

    fn add_waiting(&mut self, submitted: Timestamp) {
        let (replicas, gpus) = match self.random.random_range(0..100) {
            0..60 => (1, 1),
            60..75 => (1, 2),
            75..85 => (1, 4),
            85..95 => (1, 8),
            _ => (1 << self.random.random_range(1..=7), 8),
        };
        let id = self.add(replicas, gpus, submitted);
        self.cluster.set_job(self.view(id));
    }

    fn view(&self, id: JobId) -> JobView {
        let Spec { user, replicas, gpus, cores, hours, class, submitted } =
            self.specs[id.0 as usize];
        let mut view = fixtures::job(id.0, &format!("user-{user}"), replicas, gpus);
        view.roles[0].request =
            fixtures::gpus(gpus).with("cpu", cores * 1000).with("memory", cores << 32);
        view.submitted = submitted;
        view.time_limit = (hours > 0).then_some(Millis(hours * 3_600_000));
        view.policy.queue = self.has_queues.then(|| format!("queue-{}", user % QUEUE_COUNT));
        view.policy.priority_class = self.has_priorities.then(|| format!("class-{}", class % 3));
        view.policy.preemptible = self.has_priorities && class == 3;
        view
    }

    fn place(&mut self, id: JobId, slots: &[Slot], admission: Admission, since: Timestamp) {
        let placed = fixtures::placed(slots, since);
        let admission = Some(admission);
        self.cluster.set_job(JobView {
            placed,
            admission,
            demand: Demand::Satisfied,
            ..self.view(id)
        });
        self.running.push(id);
    }

    fn nominate(&mut self, id: JobId, nomination: Nomination) {
        self.cluster.set_job(JobView { nomination: Some(nomination), ..self.view(id) });
    }

    fn decide(&mut self, counts: &mut BTreeMap<&str, usize>) -> Duration {
        self.now = self.now.plus(DECISION_INTERVAL);
        let victims = std::mem::take(&mut self.victims);
        let stopped: BTreeSet<JobId> = victims.iter().copied().collect();
        self.running.retain(|id| !stopped.contains(id));
        let ended = self.running.swap_remove(self.random.random_range(0..self.running.len()));
        let start = fixtures::cpu_time();
        for id in victims {
            self.cluster.set_job(self.view(id));
        }
        self.cluster.remove_job(ended);
        self.add_waiting(self.now);
        for action in self.cluster.plan(self.now).actions {
            match action {
                Action::Bind(placement) => {
                    *counts.entry("starts").or_default() += 1;
                    self.place(placement.job, &placement.slots, placement.admission, self.now);
                }
                Action::Preempt { job, victims, nomination, .. } => {
                    *counts.entry("preemptions").or_default() += 1;
                    self.victims.extend(victims.iter().map(|victim| victim.job));
                    self.nominate(job, nomination);
                }
                other => panic!("unexpected {other:?}"),
            }
        }
        fixtures::cpu_time() - start
    }
}
