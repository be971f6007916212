//! The CPU time that the scheduler needs for many queues.
//!
//! `teams` replays 600 jobs of 200 users on 400 GPUs with 0, 20 and 200 queues, as `muster queue
//! create` makes them. `generator` runs the large-scale generator of Kueue's performance test in
//! virtual time: 50,000 jobs in 1,000 queues. An argument selects one of the two.

mod fixtures;

use std::collections::{BTreeMap, BTreeSet};

use muster_model::queues::{PriorityClass, SchedulerConfig};
use muster_model::{
    Action, Demand, JobId, JobView, Millis, Placement, Resources, Timestamp, UserName,
};
use muster_scheduler::Cluster;
use muster_scheduler::replay::{Setup, TraceJob, replay};

use crate::fixtures::QueueSpec;

const TEAM_GPUS: u32 = 400;

const COHORTS: u64 = 10;
const QUEUES_PER_COHORT: u64 = 100;
/// The thousandths of cores of each queue, and how many more it may borrow.
const NOMINAL_QUOTA: u64 = 20_000;
const BORROWING_LIMIT: u64 = 100_000;

/// The virtual time between two rounds of the generator. A victim stops within it.
const ROUND_INTERVAL: Millis = Millis(10);

/// The jobs of one size that every queue of the generator gets.
struct Class {
    name: &'static str,
    cores: u64,
    priority: i32,
    count: u64,
    interval: u64,
    run_time: u64,
}

static CLASSES: [Class; 3] = [
    Class { name: "small", cores: 1, priority: 50, count: 35, interval: 60, run_time: 150 },
    Class { name: "medium", cores: 5, priority: 100, count: 11, interval: 300, run_time: 350 },
    Class { name: "large", cores: 20, priority: 200, count: 4, interval: 700, run_time: 700 },
];

fn main() {
    if !fixtures::is_measurement() {
        return;
    }

    let only = std::env::args().skip(1).find(|argument| !argument.starts_with('-'));
    if only.as_ref().is_none_or(|name| name == "teams") {
        for queues in [0, 20, 200] {
            replay_teams(queues);
        }
    }
    if only.as_ref().is_none_or(|name| name == "generator") {
        run_generator();
    }
}

fn replay_teams(queues: u64) {
    let mut config = SchedulerConfig::default();
    for index in 0..queues {
        let spec = QueueSpec {
            name: format!("q{index}"),
            cohort: "shared".into(),
            resource: "nvidia.com/gpu",
            nominal: u64::from(TEAM_GPUS) / queues,
            borrowing_limit: None,
            weight: Some(1000),
        };
        fixtures::add_queue(&mut config, spec);
    }

    let mut state = 0;
    let mut random = |bound: u64| {
        state = (state * 75 + 74) % 65_537;
        state % bound
    };
    let mut trace = Vec::new();
    for index in 0..600 {
        let user = random(200);
        trace.push(TraceJob {
            submitted: Timestamp(index * 12_000),
            duration: Millis::from_secs(600 + random(6000)),
            gpu_millis: 1000 << random(4),
            user: UserName(format!("u{user}")),
            team: format!("q{}", user % queues.max(1)),
            queue: String::new(),
            priority: 0,
        });
    }

    let setup = Setup { gpus: TEAM_GPUS, gpus_per_node: 8, config, is_preemptible: false };
    let start = fixtures::cpu_time();
    let mut rounds = 0;
    let report = replay(&trace, setup, &mut |_| rounds += 1);
    println!(
        "teams, {queues} queues: {:.3} s of CPU; {rounds} rounds, {} preemptions, mean wait {}",
        (fixtures::cpu_time() - start).as_secs_f64(),
        report.preemptions,
        report.all.mean,
    );
}

/// One job of the generator.
struct Arrival {
    at: Timestamp,
    queue: u64,
    class: &'static Class,
}

struct Generator {
    cluster: Cluster,
    /// In the order of submission. A job's id is its index.
    arrivals: Vec<Arrival>,
    /// The jobs that wait or run.
    views: BTreeMap<JobId, JobView>,
    /// When each placed job releases its cores.
    stops: BTreeSet<(Timestamp, JobId)>,
    preemptions: usize,
    now: Timestamp,
}

fn run_generator() {
    let mut generator = Generator::new();
    let start = fixtures::cpu_time();
    let mut arrived = 0;
    let mut rounds = 0;
    while arrived < generator.arrivals.len() || !generator.views.is_empty() {
        generator.now = generator.now.plus(ROUND_INTERVAL);
        generator.release();
        while generator.arrivals.get(arrived).is_some_and(|job| job.at <= generator.now) {
            generator.submit(JobId(arrived as u64));
            arrived += 1;
        }
        loop {
            let plan = generator.cluster.plan(generator.now);
            rounds += 1;
            for action in plan.actions {
                generator.apply(action);
            }
            if plan.wake != Some(generator.now) {
                break;
            }
        }
    }
    println!(
        "generator: {:.2} s of CPU; {rounds} rounds, {} preemptions, finished after {:.2} s",
        (fixtures::cpu_time() - start).as_secs_f64(),
        generator.preemptions,
        generator.now.0 as f64 / 1000.0,
    );
}

impl Generator {
    fn new() -> Self {
        let mut config = SchedulerConfig { min_run_time: Some(Millis(0)), ..Default::default() };
        let mut arrivals = Vec::new();
        for class in &CLASSES {
            let priority = PriorityClass { value: class.priority, ..PriorityClass::default() };
            config.priority_classes.insert(class.name.into(), priority);
            for number in 1..=class.count {
                let at = Timestamp(number * class.interval);
                let queues = 0..COHORTS * QUEUES_PER_COHORT;
                arrivals.extend(queues.map(|queue| Arrival { at, queue, class }));
            }
        }
        arrivals.sort_by_key(|arrival| arrival.at);

        for index in 0..COHORTS * QUEUES_PER_COHORT {
            let spec = QueueSpec {
                name: format!("q{index}"),
                cohort: format!("c{}", index / QUEUES_PER_COHORT),
                resource: "cpu",
                nominal: NOMINAL_QUOTA,
                borrowing_limit: Some(BORROWING_LIMIT),
                weight: None,
            };
            fixtures::add_queue(&mut config, spec);
        }

        let mut cluster = Cluster::default();
        cluster.set_config(config);
        // The nodes have twice the room of the quotas, so only the quotas limit.
        for id in 0..2 * COHORTS as u32 {
            let mut node = fixtures::node(id, 0);
            node.capacity = Resources::new().with("cpu", NOMINAL_QUOTA * QUEUES_PER_COHORT);
            cluster.set_node(node);
        }
        let views = BTreeMap::new();
        Self { cluster, arrivals, views, stops: BTreeSet::new(), preemptions: 0, now: Timestamp(0) }
    }

    fn submit(&mut self, id: JobId) {
        let Arrival { at, queue, class } = self.arrivals[id.0 as usize];
        let mut view = fixtures::job(id.0, "user", 1, 0);
        view.submitted = at;
        view.roles[0].request = Resources::new().with("cpu", class.cores * 1000);
        view.policy.queue = Some(format!("q{queue}"));
        view.policy.priority_class = Some(class.name.into());
        self.cluster.set_job(view.clone());
        self.views.insert(id, view);
    }

    fn change(&mut self, id: JobId, change: impl FnOnce(&mut JobView)) {
        let view = self.views.get_mut(&id).expect("an unfinished job");
        change(view);
        self.cluster.set_job(view.clone());
    }

    fn release(&mut self) {
        while let Some((_, id)) = self.stops.first().copied().filter(|(at, _)| *at <= self.now) {
            self.stops.pop_first();
            if self.views[&id].is_releasing {
                self.change(id, |view| {
                    view.placed.clear();
                    view.demand = Demand::Gang;
                    view.admission = None;
                    view.is_releasing = false;
                    view.was_preempted = true;
                });
            } else {
                self.views.remove(&id);
                self.cluster.remove_job(id);
            }
        }
    }

    fn apply(&mut self, action: Action) {
        match action {
            Action::Bind(placement) => self.start(placement),
            Action::Preempt { job, victims, nomination, .. } => {
                for victim in &victims {
                    self.preempt(victim.job);
                }
                self.change(job, |view| view.nomination = Some(nomination));
            }
            other => panic!("unexpected {other:?}"),
        }
    }

    fn run_time(&self, id: JobId) -> Millis {
        Millis(self.arrivals[id.0 as usize].class.run_time)
    }

    fn start(&mut self, placement: Placement) {
        let id = placement.job;
        let placed = fixtures::placed(&placement.slots, self.now);
        self.stops.insert((self.now.plus(self.run_time(id)), id));
        self.change(id, |view| {
            view.placed = placed;
            view.attempt = view.attempt.next();
            view.demand = Demand::Satisfied;
            view.nomination = None;
            view.was_preempted = false;
            view.admission = Some(placement.admission);
        });
    }

    fn preempt(&mut self, id: JobId) {
        let end = self.views[&id].placed[0].since.plus(self.run_time(id));
        self.stops.remove(&(end, id));
        self.stops.insert((self.now.plus(ROUND_INTERVAL), id));
        self.preemptions += 1;
        self.change(id, |view| view.is_releasing = true);
    }
}
