//! Random histories: two operators with stale caches that crash between any two actions, failing
//! ranks, deleted pods, lost nodes, a tight quota, and edits. [`Cluster`] checks that no rank and
//! no two generations ever run twice at a time, and that only a rank whose peers can do without it
//! starts again within its generation. Once the faults end, every job must succeed.

use muster_model::annotations::{OPERATOR_STATE, RESTART_GANG};
use serde_json::json;

use super::cluster::{Cluster, NODES};
use super::operator::Operator;
use super::{elastic, mpi, pytorch, single};
use crate::{Action, Grace, NodeFault, Settings};

const SEED_COUNT: u64 = 16;
const STEPS_PER_SEED: usize = 3_000;

/// Each pod's name begins with that of its job.
const JOBS: [&str; 5] = ["a", "b", "m", "e", "s"];
const LEADERS: [&str; 5] = ["a-master-0", "b-master-0", "m-launcher", "e-worker-0", "s-master-0"];
const INDEPENDENT_PODS: [&str; 4] = ["e-worker-0", "e-worker-1", "e-worker-2", "s-master-0"];
const PODS_OF_B: [&str; 4] = ["b-master-0", "b-worker-0", "b-worker-1", "b-worker-2"];

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.below(items.len())].clone())
    }
}

struct Simulation {
    random: Random,
    cluster: Cluster,
    operators: [Operator; 2],
    /// For how many steps the second operator is frozen, with its caches and its unsent requests.
    pause: usize,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let mut cluster = Cluster::new();
        // Each gang fits alone, but not always beside another.
        cluster.capacity = 4 + random.below(12);
        cluster.quota = 5 + random.below(15);

        let mut independent_pods = INDEPENDENT_PODS.to_vec();
        let mut b = pytorch("b", 3);
        if seed % 4 == 1 {
            b["metadata"]["annotations"] = json!({RESTART_GANG: "false"});
            independent_pods.extend(PODS_OF_B);
        }
        cluster.independent_pods = Some(independent_pods);
        for mut job in [pytorch("a", 2), b, mpi("v2beta1", "m", 2), elastic("e"), single("s")] {
            job["spec"]["runPolicy"] = json!({"backoffLimit": 10_000, "cleanPodPolicy": "All"});
            cluster.put_job(job);
        }

        let mut operators: [Operator; 2] = Default::default();
        for operator in &mut operators {
            operator.settings = Settings { takes_turns: seed % 4 == 2, ..Settings::default() };
        }
        Self { random, cluster, operators, pause: 0 }
    }

    fn step(&mut self) {
        self.pause = self.pause.saturating_sub(1);
        match self.random.below(100) {
            0..60 => self.operate(),
            60..94 => {
                if let Some(name) = self.random.pick(&self.cluster.pod_names()) {
                    self.cluster.advance(&name);
                }
            }
            94..98 => self.cluster.pass(self.random.below(8) as u64),
            _ => self.inject_fault(),
        }
    }

    fn operate(&mut self) {
        let Self { random, cluster, operators, pause } = self;
        // The worst moment to freeze is before a creation, and the worst to go on is within a later
        // generation.
        match operators[1].would_create_late(cluster) {
            Some(true) => {
                *pause = 0;
                return operators[1].step(cluster);
            }
            Some(false) if *pause == 0 && random.below(4) == 0 => *pause = 1_000,
            _ => {}
        }

        let operator = &mut operators[if *pause > 0 { 0 } else { random.below(2) }];
        match random.below(200) {
            0 => {
                let crashed = std::mem::take(operator);
                operator.settings = crashed.settings;
                operator.log = crashed.log;
                operator.catch_up(cluster);
            }
            1 => operator.abort(),
            _ if operator.is_busy() => operator.step(cluster),
            _ => {
                let watches = &mut operator.watches;
                for position in [&mut watches.jobs, &mut watches.pods, &mut watches.nodes] {
                    let lag = cluster.history.len() - 1 - *position;
                    *position += [0, random.below(lag + 1), lag][random.below(3)];
                }
                operator.decide(cluster, JOBS[random.below(JOBS.len())]);
            }
        }
    }

    fn inject_fault(&mut self) {
        let Self { random, cluster, pause, .. } = self;
        let job = JOBS[random.below(JOBS.len())];
        let node = NODES[random.below(NODES.len())];
        let pod = random.pick(&cluster.pod_names());
        let running = pod.clone().filter(|pod| cluster.is_running(pod));
        match (random.below(15), pod, running) {
            (0..4, _, Some(pod)) => cluster.exit(&pod, [1, 137][random.below(2)], "error"),
            (4..6, Some(pod), _) => cluster.delete_pod(&pod, Grace::Whole),
            (6, ..) => cluster.set_node(node, Some(NodeFault::NotReady { since: cluster.now })),
            (7, ..) if cluster.current().nodes.contains_key(node) => {
                cluster.set_node(node, Some(NodeFault::OutOfService));
            }
            (8, ..) => NODES.iter().for_each(|node| cluster.set_node(node, None)),
            (9, ..) => {
                let is_suspended = random.below(3) == 0;
                cluster
                    .edit_job(job, |job| job["spec"]["runPolicy"]["suspend"] = json!(is_suspended));
            }
            (10, ..) => {
                let workers = 1 + random.below(3);
                cluster.edit_job("a", |job| {
                    job["spec"]["pytorchReplicaSpecs"]["Worker"]["replicas"] = json!(workers)
                });
            }
            (13, _, Some(pod)) => cluster.shut_down(&pod),
            (11..13, ..) => *pause = random.below(400),
            _ => {}
        }
    }

    /// Ends the faults, and lets every gang finish that runs as a whole.
    fn recover(&mut self) {
        let cluster = &mut self.cluster;
        for node in NODES.iter() {
            cluster.set_node(node, None);
        }
        for job in JOBS {
            cluster.edit_job(job, |job| job["spec"]["runPolicy"]["suspend"] = json!(false));
        }
        let operator = &mut self.operators[0];
        operator.abort();
        for _ in 0..400 {
            operator.run(cluster);
            for (job, leader) in JOBS.into_iter().zip(LEADERS) {
                let mut pods = cluster.pod_names();
                pods.retain(|pod| pod.starts_with(job));
                if cluster.state(job)["type"] == "Running"
                    && cluster.is_running(leader)
                    && pods.iter().all(|pod| cluster.is_running(pod))
                {
                    cluster.exit(leader, 0, "");
                }
            }
            if JOBS.iter().all(|job| cluster.state(job)["type"] == "Succeeded") {
                return assert_eq!(cluster.pod_names(), [""; 0]);
            }
            cluster.pass(7);
        }
        let ledgers = JOBS.map(|job| &cluster.jobs[job]["metadata"]["annotations"][OPERATOR_STATE]);
        panic!("a job hangs: {ledgers:#?}, with the pods {:?}", cluster.pod_names());
    }
}

fn is_launcher_retry(action: &Action) -> bool {
    let Action::Record(ledger) = action else { return false };
    ledger.uid.0 == "uid-m" && !ledger.run.counted.is_empty()
}

#[test]
fn no_rank_runs_twice_and_every_job_succeeds_after_the_faults() {
    let mut restarts = 0;
    let mut restarts_in_place = 0;
    let mut replacements = 0;
    let mut launcher_retries = 0;
    let mut yields = 0;
    for seed in 0..SEED_COUNT {
        // Shown only if the test fails; the last line has the seed.
        println!("seed {seed}");
        let mut simulation = Simulation::new(seed);
        (0..STEPS_PER_SEED).for_each(|_| simulation.step());
        simulation.recover();
        let jobs = simulation.cluster.current().jobs.values();
        restarts += jobs.map(|job| u64::from(job.ledger.as_ref().unwrap().restarts)).sum::<u64>();

        restarts_in_place += simulation.cluster.restarts_in_place;
        for operator in &simulation.operators {
            replacements += operator.warnings("PodReplaced").len();
            yields += operator.warnings("Requeued").len();
            launcher_retries +=
                operator.log.iter().filter(|action| is_launcher_retry(action)).count();
        }
    }
    assert!(restarts > SEED_COUNT, "the histories are too calm: {restarts} restarts");
    let counts = [restarts_in_place, replacements, launcher_retries, yields];
    assert!(!counts.contains(&0), "the histories miss a kind of recovery: {counts:?}");
}

#[test]
#[should_panic = "two generations run"]
fn without_gates_the_simulation_finds_two_generations() {
    for seed in 0..SEED_COUNT {
        println!("seed {seed}");
        let mut simulation = Simulation::new(seed);
        simulation.cluster.drops_gates = true;
        (0..STEPS_PER_SEED).for_each(|_| simulation.step());
    }
}
