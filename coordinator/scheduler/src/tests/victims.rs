//! Compares the choice of victims with [`super::reference`], on small random clusters that change
//! while a job waits.

mod large;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use muster_model::queues::{
    self, ClusterQueue, CohortName, Flavor, FlavorName, FlavorQuotas, Limits, LocalQueue,
    Preemption, PreemptionPolicy, PriorityClass, QueueName, Quota, ResourceGroup, SchedulerConfig,
    StopPolicy,
};
use muster_model::{
    Action, Admission, Demand, JobId, JobView, NodeId, NodeName, NodeView, PlacedReplica,
    PreemptionCause, Rank, ResourceName, Resources, RoleIndex, Timestamp, Victim,
};
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::reference::{FLAVORS, Job, Member, Node, Site, Victims, without};
use super::world::{self, HOUR, JobSpec};
use crate::Cluster;

/// The first members are a root and a cohort below it. The others are queues.
const COHORTS: usize = 2;
const QUEUES: usize = 4;
const PRIORITIES: i32 = 3;
/// The scheduler tries all sets of this many victims.
const MAX_RUNNING: usize = 12;
const CHANGES: usize = 16;
/// How long the scheduler may put off a search on a cluster of this size.
const MAX_DELAY: u64 = 1200;

#[test]
fn a_job_preempts_exactly_if_the_reference_finds_victims() {
    compare(0..400);
}

#[test]
#[ignore = "long: takes minutes"]
fn a_job_preempts_exactly_if_the_reference_finds_victims_on_many_clusters() {
    compare(400..10_000);
}

fn compare(seeds: Range<u64>) {
    let mut preemptions = 0;
    for seed in seeds.clone() {
        preemptions += Comparison::new(seed).run();
    }
    assert!(preemptions > seeds.count(), "only {preemptions} preemptions were compared");
}

struct Comparison {
    seed: u64,
    random: TestRng,
    site: Site,
    cluster: Cluster,
    next_id: u64,
}

impl Comparison {
    fn empty(seed: u64) -> Self {
        let random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
        let site = Site { now: HOUR, ..Site::default() };
        Self { seed, random, site, cluster: Cluster::default(), next_id: 0 }
    }

    fn new(seed: u64) -> Self {
        let mut this = Self::empty(seed);
        this.add_members();
        this.cluster.set_config(config(&this.site));

        let flavors = this.pick(&[1, 1, FLAVORS as u64]);
        for _ in 0..this.pick(&[2, 3, 4]) {
            let node = Node { gpus: this.pick(&[4, 4, 8]), flavor: this.below(flavors) as usize };
            this.add_node(node);
        }

        for _ in 0..40 {
            this.try_to_start();
        }
        this
    }

    fn add_node(&mut self, node: Node) {
        let id = self.site.nodes.len() as u32;
        self.site.nodes.push(node);
        self.cluster.set_node(NodeView {
            id: NodeId(id),
            name: NodeName::new(format!("node-{id}")).unwrap(),
            labels: flavor_labels(node.flavor),
            capacity: Resources::new().with("cpu", 64_000).with(GPU, node.gpus as u64),
            usable: true,
            cordoned: false,
            taints: Vec::new(),
        });
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.next_u64() % limit
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len() as u64) as usize]
    }

    fn rarely<T: Copy>(&mut self, values: &[T]) -> Option<T> {
        (self.below(6) == 0).then(|| self.pick(values))
    }

    fn add_members(&mut self) {
        use PreemptionPolicy::{Any, LowerOrNewerEqualPriority, LowerPriority, Never};

        self.site.shares_fairly = self.pick(&[false, true]);
        self.site.gpus_per_user = self.rarely(&[4, 6, 8]);
        let root = Member { weight: 1, ..Member::default() };
        self.site.members = vec![root.clone(), Member { parent: Some(0), ..root }];
        for _ in 0..QUEUES {
            let within_queue =
                self.pick(&[Never, LowerPriority, LowerPriority, LowerOrNewerEqualPriority]);
            let reclaim = self.pick(&[Never, LowerPriority, Any, Any, Any]);
            let while_borrowing_up_to = self.rarely(&[0, 1]);
            let member = Member {
                parent: self.pick(&[None, Some(0), Some(0), Some(0), Some(0), Some(1), Some(1)]),
                quota: [self.pick(&[0, 2, 4, 4, 6]), self.pick(&[0, 2, 4])],
                borrowing_limit: self.rarely(&[0, 2, 4]),
                lending_limit: self.rarely(&[0, 2]),
                weight: self.pick(&[1, 1, 2]),
                policy: Preemption { within_queue, reclaim, while_borrowing_up_to },
                gpus_per_user: self.rarely(&[2, 4]),
            };
            self.site.members.push(member);
        }
    }

    fn new_job(&mut self) -> Job {
        self.next_id += 1;
        let queue = COHORTS + self.below(QUEUES as u64) as usize;
        let index = self.rarely(&[0]);
        Job {
            id: self.next_id,
            index,
            user: self.below(3),
            queue: (self.below(10) > 0).then_some(queue),
            priority: self.below(PRIORITIES as u64) as i32,
            submitted: self.site.now - self.below(HOUR / 2),
            replicas: if index.is_some() { 1 } else { self.pick(&[1, 1, 1, 2]) },
            gpus: self.pick(&[1, 1, 2, 2, 3, 4]),
            ..Job::default()
        }
    }

    /// Starts a job on random nodes if it fits, whatever the scheduler would do.
    fn try_to_start(&mut self) {
        let mut job = self.new_job();
        job.flavor = self.below(FLAVORS as u64) as usize;
        job.is_preemptible = self.rarely(&[()]).is_some();
        let service = self.rarely(&[0, 0, 1]);
        if job.index.is_none() {
            job.service = service;
        }
        job.since = self.rarely(&[self.site.now]).unwrap_or(job.submitted);

        for index in 0..job.index.map_or(1, |_| 3) {
            let mut unit = Job { index: job.index.map(|_| index), ..job.clone() };
            let running = self.site.running.clone();
            let running: Vec<&Job> = running.iter().collect();
            if running.len() == MAX_RUNNING || !self.site.fits(&unit, &running) {
                break;
            }
            while (unit.nodes.len() as i64) < unit.replicas {
                let node = self.below(self.site.nodes.len() as u64) as usize;
                let free = self.site.free(node, &[running.as_slice(), &[&unit]].concat());
                if self.site.suits(&unit, node) && free >= unit.gpus {
                    unit.nodes.push(node);
                }
            }
            self.site.running.push(unit);
        }
        self.publish(job.id);
    }

    fn change_something(&mut self) {
        let count = self.site.running.len() as u64;
        match self.below(6) {
            0 if count > 0 => {
                let position = self.below(count) as usize;
                let ended = self.site.running.remove(position);
                self.publish(ended.id);
            }
            1 if count > 0 => {
                let position = self.below(count) as usize;
                self.site.running[position].is_leaving = true;
                self.publish(self.site.running[position].id);
            }
            2 => self.site.now += self.pick(&[1, 4000, 20_000]),
            _ => (0..4).for_each(|_| self.try_to_start()),
        }
    }

    fn publish(&mut self, id: u64) {
        let units: Vec<&Job> = self.site.running.iter().filter(|job| job.id == id).collect();
        let Some(job) = units.first() else { return self.cluster.remove_job(JobId(id)) };
        let mut view = view(job);
        view.demand = Demand::Satisfied;
        view.is_releasing = job.index.is_none() && job.is_leaving;
        view.admission = Some(Admission {
            queue: job.queue.map(|queue| QueueName(queue.to_string())),
            flavors: BTreeMap::from([(ResourceName::nvidia_gpu(), flavor_name(job.flavor))]),
            priority: job.priority,
            ..Admission::default()
        });

        for unit in units {
            for (rank, node) in (unit.index.unwrap_or(0)..).zip(&unit.nodes) {
                view.placed.push(PlacedReplica {
                    rank: Rank(rank),
                    role: RoleIndex(0),
                    slot: NodeId(*node as u32).into(),
                    since: Timestamp(unit.since),
                    is_releasing: unit.is_leaving,
                });
            }
        }
        self.cluster.set_job(view);
    }

    /// Lets one job wait at a time, and returns how many preemptions were compared.
    fn run(&mut self) -> usize {
        let mut preemptions = 0;
        let mut waiting: Option<Job> = None;
        for _ in 0..CHANGES {
            let job = waiting.take().unwrap_or_else(|| {
                let job = Job { was_preempted: self.below(4) == 0, ..self.new_job() };
                self.cluster.set_job(view(&job));
                job
            });

            let action = self.decide(&job);
            preemptions += usize::from(matches!(action, Some(Action::Preempt { .. })));
            if action.is_some() || self.below(3) == 0 {
                self.cluster.remove_job(JobId(job.id));
            } else {
                waiting = Some(job);
            }
            self.change_something();
        }
        preemptions
    }

    fn decide(&mut self, job: &Job) -> Option<Action> {
        let deadline = self.site.now + MAX_DELAY;
        loop {
            let mut plan = self.cluster.plan(Timestamp(self.site.now));
            if let Some(action) = plan.actions.pop() {
                self.check_action(job, &action);
                return Some(action);
            }

            let choices = (0..FLAVORS).map(|flavor| Job { flavor, ..job.clone() });
            let running: Vec<&Job> = self.site.running.iter().collect();
            let mut allowed = BTreeSet::new();
            for choice in choices {
                self.check(job, !self.site.fits(&choice, &running), "the job fits, but waits");
                allowed.extend(self.site.allowed_victims(&choice));
            }
            // A job may wait for what is leaving anyway.
            if allowed.is_empty() || allowed.contains(&Victims::new()) {
                return None;
            }

            let wake = plan.wake.map_or(u64::MAX, |wake| wake.0);
            self.check(job, wake <= deadline, &format!("the job could stop any of {allowed:?}"));
            self.site.now = wake;
        }
    }

    fn check_action(&self, job: &Job, action: &Action) {
        let with_flavor = |admission: &Admission| {
            let flavor = admission.flavors.values().next();
            Job { flavor: flavor.map_or(0, |name| name.0.parse().unwrap()), ..job.clone() }
        };
        match action {
            Action::Bind(placement) | Action::Extend(placement) => {
                let running: Vec<&Job> = self.site.running.iter().collect();
                let fits = self.site.fits(&with_flavor(&placement.admission), &running);
                self.check(job, fits, "the job starts, but does not fit");
            }
            Action::Preempt { victims, nomination, .. } => {
                self.check_victims(&with_flavor(&nomination.admission), victims);
            }
            _ => panic!("unexpected {action:?}"),
        }
    }

    fn check_victims(&self, job: &Job, stopped: &[Victim]) {
        let site = &self.site;
        let is_stopped = |unit: &Job| {
            let has_index =
                |victim: &Victim| unit.index.is_none_or(|at| victim.ranks.contains(&Rank(at)));
            stopped.iter().any(|victim| victim.job.0 == unit.id && has_index(victim))
        };
        let victims: Victims =
            (0..site.running.len()).filter(|at| is_stopped(&site.running[*at])).collect();
        let check =
            |holds, problem: &str| self.check(job, holds, &format!("{victims:?} {problem}"));
        check(site.fits(job, &site.staying(&victims)), "make no room");
        // Jobs that only move are outside the rules of queues.
        if stopped.iter().any(|victim| victim.cause == PreemptionCause::Consolidation) {
            return;
        }

        let allowed = site.allowed_victims(job);
        check(allowed.contains(&victims), "are not allowed");
        let is_needed = |victim: &usize| !allowed.contains(&without(&victims, *victim));
        check(victims.iter().all(is_needed), "are not all needed");

        // If several queues pay, each victim changes the order of the shares.
        let queues = victims.iter().filter_map(|victim| site.running[*victim].queue);
        let rivals: BTreeSet<usize> = queues.filter(|queue| Some(*queue) != job.queue).collect();
        if !site.shares_fairly || rivals.len() < 2 {
            let rank =
                |set: &Victims| set.iter().map(|at| site.rank(job, &site.running[*at])).max();
            let better = allowed.iter().find(|other| rank(other) < rank(&victims));
            check(better.is_none(), &format!("are stopped before {better:?}"));
        }
    }

    fn check(&self, job: &Job, holds: bool, problem: &str) {
        assert!(holds, "seed {}: {problem}\n{job:?}\n{:?}", self.seed, self.site);
    }
}

const GPU: &str = "nvidia.com/gpu";

fn flavor_name(flavor: usize) -> FlavorName {
    FlavorName(flavor.to_string())
}

fn flavor_labels(flavor: usize) -> BTreeMap<String, String> {
    BTreeMap::from([("model".to_owned(), flavor.to_string())])
}

fn view(job: &Job) -> JobView {
    let spec = JobSpec {
        user: job.user.to_string(),
        submitted: Timestamp(job.submitted),
        replicas: job.replicas as u32,
        gpus: job.gpus as u64,
        indexes: job.index.map(|_| 1),
        is_preemptible: job.is_preemptible,
        service: job.service.map(|service| service.to_string()),
        queue: job.queue.map(|queue| queue.to_string()),
        ..JobSpec::default()
    };
    let mut view = world::view(JobId(job.id), &spec);
    view.policy.priority_class = Some(job.priority.to_string());
    JobView { was_preempted: job.was_preempted, ..view }
}

fn config(site: &Site) -> SchedulerConfig {
    let limits = |gpus: Option<i64>| Limits {
        gpus_per_user: gpus.map(|gpus| gpus as u32),
        ..Limits::default()
    };
    let mut config = SchedulerConfig { limits: limits(site.gpus_per_user), ..Default::default() };
    for value in 0..PRIORITIES {
        let class = PriorityClass { value, ..PriorityClass::default() };
        config.priority_classes.insert(value.to_string(), class);
    }
    for flavor in 0..FLAVORS {
        let definition = Flavor { node_labels: flavor_labels(flavor), ..Flavor::default() };
        config.flavors.insert(flavor_name(flavor), definition);
    }

    for (index, member) in site.members.iter().enumerate() {
        let parent = member.parent.map(|parent| CohortName(parent.to_string()));
        let weight = site.shares_fairly.then_some(member.weight as u64 * 1000);
        if index < COHORTS {
            let cohort = queues::Member { parent, groups: Vec::new(), weight };
            config.cohorts.insert(CohortName(index.to_string()), cohort);
            continue;
        }

        let flavors = (0..FLAVORS).map(|flavor| {
            let quota = Quota {
                nominal: member.quota[flavor] as u64,
                borrowing_limit: member.borrowing_limit.map(|limit| limit as u64),
                lending_limit: member.lending_limit.map(|limit| limit as u64),
            };
            let quotas = BTreeMap::from([(ResourceName::nvidia_gpu(), quota)]);
            FlavorQuotas { flavor: flavor_name(flavor), quotas }
        });
        let groups = vec![ResourceGroup { flavors: flavors.collect() }];
        let queue = ClusterQueue {
            member: queues::Member { parent, groups, weight },
            namespace_selector: Some(Vec::new()),
            preemption: member.policy,
            limits: limits(member.gpus_per_user),
            ..ClusterQueue::default()
        };
        let name = QueueName(index.to_string());
        config.queues.insert(name.clone(), queue);
        let local = LocalQueue { queue: name, stop: StopPolicy::None };
        config.local_queues.entry("default".into()).or_default().insert(index.to_string(), local);
    }
    config
}
