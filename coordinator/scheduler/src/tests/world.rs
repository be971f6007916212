//! A cluster in virtual time. It applies the scheduler's actions as the state machine would, and
//! panics if one of them breaks a rule.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::queues::{
    ClusterQueue, CohortName, Flavor, FlavorName, FlavorQuotas, LocalQueue, LongJobs, Member,
    Preemption, PreemptionPolicy, PriorityClass, QueueName, Quota, ResourceGroup, SchedulerConfig,
    StopPolicy,
};
use muster_model::{
    Action, ArrayPolicy, Attempt, Demand, Indexes, JobId, JobView, Millis, Namespace, NodeId,
    NodeName, NodeRules, NodeView, Nomination, PlacedReplica, Placement, Rank, RecentUsage,
    ResourceName, Resources, RoleIndex, RoleName, RoleView, Saving, SchedulingPolicy, Slot,
    Timestamp, TopologyRequest, UserName, Victim,
};

use crate::Cluster;
use crate::nodes::FOREVER;
use crate::policy::DEFAULT_MIN_RUN_TIME;

pub(super) const MINUTE: u64 = 60_000;
pub(super) const HOUR: u64 = 60 * MINUTE;

/// How long a victim takes to stop.
pub(super) const STOP_TIME: Millis = Millis(MINUTE);

/// Each two nodes form a rack.
const RACK: &str = "rack";

#[derive(Debug, Clone, Default)]
pub(super) struct JobSpec {
    pub(super) user: String,
    pub(super) submitted: Timestamp,
    pub(super) replicas: u32,
    pub(super) optional: u32,
    /// Of each replica.
    pub(super) gpus: u64,
    /// The number of indexes, if the job is an array.
    pub(super) indexes: Option<u32>,
    pub(super) duration: Millis,
    pub(super) time_limit: Option<Millis>,
    pub(super) priority: i32,
    pub(super) never_preempts: bool,
    pub(super) is_preemptible: bool,
    /// A job that does not save starts over after a preemption.
    pub(super) saves: bool,
    pub(super) needs_rack: bool,
    /// The set, if the job is a replica of a service.
    pub(super) service: Option<String>,
    pub(super) queue: Option<String>,
    /// Whether the job has run and was suspended until it is `submitted`.
    pub(super) was_suspended: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct QueueSpec {
    pub(super) name: String,
    pub(super) gpus: u64,
    /// Whether it is in the cohort.
    pub(super) shares: bool,
    pub(super) borrowing_limit: Option<u64>,
    pub(super) weight: Option<u64>,
    pub(super) gpus_per_user: Option<u32>,
    pub(super) is_strict_fifo: bool,
    pub(super) within_queue: PreemptionPolicy,
    pub(super) reclaim: PreemptionPolicy,
}

#[derive(Debug, Clone, Default)]
pub(super) struct WorldSpec {
    /// The GPUs of each node.
    pub(super) nodes: Vec<u64>,
    pub(super) queues: Vec<QueueSpec>,
    pub(super) gpus_per_user: Option<u32>,
    pub(super) long_jobs: Option<LongJobs>,
    pub(super) jobs: Vec<JobSpec>,
    pub(super) outages: Vec<Outage>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Outage {
    pub(super) node: NodeId,
    pub(super) from: Timestamp,
    pub(super) until: Timestamp,
}

/// A time in which a job, or an index of an array, made progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) from: Timestamp,
    pub(super) until: Timestamp,
    pub(super) replicas: usize,
}

struct Active {
    view: JobView,
    /// When the gang's current run began.
    resumed: Option<Timestamp>,
    /// The work of the gang that is safe, or the number of indexes that have finished.
    done: u64,
    next_rank: u32,
    /// How many indexes were preempted and have not started again.
    preempted_indexes: usize,
    /// When the replicas that are leaving have left.
    stopped: Option<Timestamp>,
}

pub(super) struct World {
    spec: WorldSpec,
    pub(super) cluster: Cluster,
    pub(super) now: Timestamp,
    wake: Option<Timestamp>,
    submitted: BTreeSet<JobId>,
    active: BTreeMap<JobId, Active>,
    usage: BTreeMap<UserName, RecentUsage>,
    pub(super) runs: BTreeMap<JobId, Vec<Run>>,
    pub(super) preemptions: Vec<(Timestamp, JobId)>,
    /// Whether to ask for an outlook before each round.
    pub(super) explains: bool,
    /// Whether to compare each plan with that of a scheduler that starts from scratch.
    pub(super) replans: bool,
}

fn class_name(job: &JobSpec) -> String {
    format!("class {} {}", job.priority, job.never_preempts)
}

fn config(spec: &WorldSpec) -> SchedulerConfig {
    let mut config = SchedulerConfig::default();
    config.limits.gpus_per_user = spec.gpus_per_user;
    config.long_jobs = spec.long_jobs;
    for job in &spec.jobs {
        let value = job.priority;
        let never_preempts = job.never_preempts;
        let class = PriorityClass { value, never_preempts, ..PriorityClass::default() };
        config.priority_classes.insert(class_name(job), class);
    }

    for queue in &spec.queues {
        let name = QueueName(queue.name.clone());
        let flavor = FlavorName("default".into());
        config.flavors.insert(flavor.clone(), Flavor::default());
        let quota = Quota {
            nominal: queue.gpus,
            borrowing_limit: queue.borrowing_limit,
            lending_limit: None,
        };

        let quotas = BTreeMap::from([(ResourceName::nvidia_gpu(), quota)]);
        let mut definition = ClusterQueue {
            member: Member {
                parent: queue.shares.then(|| CohortName("shared".into())),
                groups: vec![ResourceGroup { flavors: vec![FlavorQuotas { flavor, quotas }] }],
                weight: queue.weight.map(|weight| weight * 1000),
            },
            namespace_selector: Some(Vec::new()),
            is_strict_fifo: queue.is_strict_fifo,
            preemption: Preemption {
                within_queue: queue.within_queue,
                reclaim: queue.reclaim,
                while_borrowing_up_to: None,
            },
            ..ClusterQueue::default()
        };
        definition.limits.gpus_per_user = queue.gpus_per_user;
        config.queues.insert(name.clone(), definition);
        let local = LocalQueue { queue: name, stop: StopPolicy::None };
        config.local_queues.entry("default".into()).or_default().insert(queue.name.clone(), local);
    }

    config
}

pub(super) fn view(id: JobId, job: &JobSpec) -> JobView {
    let role = RoleView {
        name: RoleName("Worker".into()),
        replicas: job.replicas,
        request: Resources::new().with("cpu", 1000).with("nvidia.com/gpu", job.gpus),
        gpu_share: 0,
        rules: NodeRules::default(),
        spread: false,
        topology: job.needs_rack.then(|| TopologyRequest::Required(RACK.into())),
    };

    JobView {
        id,
        attempt: Attempt(job.was_suspended.into()),
        namespace: Namespace::default_namespace(),
        user: UserName(job.user.clone()),
        submitted: job.submitted,
        policy: SchedulingPolicy {
            queue: job.queue.clone(),
            priority_class: Some(class_name(job)),
            preemptible: job.is_preemptible,
            array: job.indexes.map(|_| ArrayPolicy::default()),
            ..SchedulingPolicy::default()
        },
        roles: vec![role],
        optional: job.optional,
        demand: job.indexes.map_or(Demand::Gang, Demand::Replicas),
        placed: Vec::new(),
        admission: None,
        is_releasing: false,
        time_limit: job.time_limit,
        earlier_run_time: Millis(0),
        was_preempted: false,
        service_set: job.service.as_deref().map(Box::from),
        saving: if job.saves { Saving::OnRequest } else { Saving::Unknown },
        nomination: None,
        indexes: Indexes {
            waiting: job.indexes.unwrap_or(0),
            parallelism: job.indexes.unwrap_or(0),
            ..Indexes::default()
        },
        granted_time_limit: None,
    }
}

impl World {
    pub(super) fn new(spec: WorldSpec) -> Self {
        let mut cluster = Cluster::default();
        cluster.set_config(config(&spec));
        Self {
            spec,
            cluster,
            now: Timestamp(0),
            wake: Some(Timestamp(0)),
            submitted: BTreeSet::new(),
            active: BTreeMap::new(),
            usage: BTreeMap::new(),
            runs: BTreeMap::new(),
            preemptions: Vec::new(),
            explains: false,
            replans: false,
        }
    }

    /// The jobs that have been submitted and have not finished.
    pub(super) fn unfinished(&self) -> Vec<JobId> {
        self.active.keys().copied().collect()
    }

    /// Runs until nothing happens any more, or until `end`.
    pub(super) fn run_until(&mut self, end: Timestamp) {
        let mut rounds_now = 0;
        while let Some(next) = self.next_event().filter(|next| *next <= end) {
            rounds_now = if next == self.now { rounds_now + 1 } else { 0 };
            assert!(rounds_now < 100, "time stands still at {next:?}");
            self.now = next;
            self.update();
            if self.explains {
                self.cluster.outlook(next);
            }
            let expected = self.replans.then(|| self.rebuilt_cluster().plan(next));
            let plan = self.cluster.plan(next);
            if let Some(expected) = expected {
                assert_eq!(plan.actions, expected.actions, "the plans at {next:?} differ");
            }
            self.wake = if plan.actions.is_empty() { plan.wake } else { Some(next) };
            plan.actions.into_iter().for_each(|action| self.apply(action));
        }
    }

    /// A scheduler that knows only the present, and what was promised to waiting jobs.
    fn rebuilt_cluster(&self) -> Cluster {
        let mut cluster = Cluster::default();
        cluster.set_config(config(&self.spec));
        for node in self.cluster.nodes.views() {
            cluster.set_node(node.clone());
        }
        for job in self.active.values() {
            cluster.set_job(job.view.clone());
        }
        for (user, usage) in &self.usage {
            cluster.set_recent_usage(user.clone(), *usage);
        }
        cluster.set_commitments(self.cluster.commitments());
        cluster
    }

    fn next_event(&self) -> Option<Timestamp> {
        let jobs = (0..).map(JobId).zip(&self.spec.jobs);
        let arrivals =
            jobs.filter(|(id, _)| !self.submitted.contains(id)).map(|(_, job)| job.submitted);
        let outages = self.spec.outages.iter().flat_map(|outage| [outage.from, outage.until]);
        let ends = self.active.values().flat_map(|job| [job.stopped, self.end(job)]).flatten();
        let events = arrivals.chain(outages.filter(|time| *time > self.now)).chain(ends);
        events.chain(self.wake).filter(|time| *time < FOREVER).min()
    }

    fn job(&self, id: JobId) -> &JobSpec {
        &self.spec.jobs[id.0 as usize]
    }

    /// When the gang, or the next index, finishes.
    fn end(&self, job: &Active) -> Option<Timestamp> {
        let spec = self.job(job.view.id);
        if spec.indexes.is_none() {
            return Some(job.resumed?.plus(Millis(spec.duration.0.saturating_sub(job.done))));
        }
        let running = job.view.placed.iter().filter(|replica| !replica.is_releasing);
        running.map(|replica| replica.since.plus(spec.duration)).min()
    }

    fn is_open(&self, node: NodeId) -> bool {
        let is_out = |outage: &Outage| {
            outage.node == node && (outage.from..outage.until).contains(&self.now)
        };
        !self.spec.outages.iter().any(is_out)
    }

    fn update(&mut self) {
        for (id, gpus) in (0..).map(NodeId).zip(self.spec.nodes.clone()) {
            self.cluster.set_node(NodeView {
                id,
                name: NodeName::new(format!("node-{id}")).unwrap(),
                labels: BTreeMap::from([(RACK.to_owned(), (id.0 / 2).to_string())]),
                capacity: Resources::new().with("cpu", 64_000).with("nvidia.com/gpu", gpus),
                usable: self.is_open(id),
                cordoned: false,
                taints: Vec::new(),
            });
        }

        for (id, job) in (0..).map(JobId).zip(&self.spec.jobs) {
            if job.submitted <= self.now && self.submitted.insert(id) {
                let view = view(id, job);
                self.cluster.set_job(view.clone());
                let job = Active {
                    view,
                    resumed: None,
                    done: 0,
                    next_rank: 0,
                    preempted_indexes: 0,
                    stopped: None,
                };
                self.active.insert(id, job);
            }
        }

        for id in self.unfinished() {
            let mut job = self.active.remove(&id).unwrap();
            let before = job.view.clone();
            let is_finished = match self.job(id).indexes {
                Some(indexes) => self.update_array(&mut job, indexes),
                None => self.update_gang(&mut job),
            };
            if is_finished {
                self.cluster.remove_job(id);
            } else {
                if job.view != before {
                    self.cluster.set_job(job.view.clone());
                }
                self.active.insert(id, job);
            }
        }
    }

    fn update_array(&mut self, job: &mut Active, indexes: u32) -> bool {
        let now = self.now;
        let id = job.view.id;
        let has_stopped = job.stopped.take_if(|time| *time <= now).is_some();
        for replica in std::mem::take(&mut job.view.placed) {
            let has_ended = replica.since.plus(self.job(id).duration) <= now;
            if replica.is_releasing && !has_stopped {
                job.view.placed.push(replica);
            } else if !replica.is_releasing && (has_ended || !self.is_open(replica.slot.node)) {
                job.done += u64::from(has_ended);
                self.record(id, replica.since, 1);
            } else if !replica.is_releasing {
                job.view.placed.push(replica);
            }
        }
        job.view.indexes.waiting = indexes - job.done as u32 - job.view.placed.len() as u32;
        job.view.demand = Demand::Replicas(job.view.indexes.waiting);
        job.done == u64::from(indexes)
    }

    fn update_gang(&mut self, job: &mut Active) -> bool {
        if self.end(job).is_some_and(|end| end <= self.now) {
            self.pause(job);
            return true;
        }
        let has_stopped = job.stopped.take_if(|time| *time <= self.now).is_some();
        let size = job.view.placed.len() as u32;
        if has_stopped && job.view.is_releasing {
            requeue(job);
        } else if has_stopped {
            job.view.placed.retain(|replica| !replica.is_releasing);
            let size = job.view.placed.len() as u32;
            self.begin_repair(job, size);
        } else if job.resumed.is_some()
            && job.view.placed.iter().any(|replica| !self.is_open(replica.slot.node))
        {
            self.begin_repair(job, size);
        }
        false
    }

    fn begin_repair(&mut self, job: &mut Active, max_size: u32) {
        self.pause(job);
        let min_size = job.view.roles[0].replicas;
        let replaceable = job.view.placed.len() as u32;
        (0..).zip(&mut job.view.placed).for_each(|(rank, replica)| replica.rank = Rank(rank));
        job.view.placed.retain(|replica| self.is_open(replica.slot.node));
        job.view.demand = Demand::Repair { min_size, max_size, replaceable };
    }

    fn pause(&mut self, job: &mut Active) {
        let Some(resumed) = job.resumed.take() else { return };
        self.record(job.view.id, resumed, job.view.placed.len());
        job.done += self.now.since(resumed).0;
    }

    fn record(&mut self, id: JobId, from: Timestamp, replicas: usize) {
        self.runs.entry(id).or_default().push(Run { from, until: self.now, replicas });
        let JobSpec { user, gpus, .. } = self.job(id).clone();
        let usage = self.usage.entry(UserName(user.clone())).or_default();
        usage.add(gpus * 1000 * replicas as u64, from, self.now);
        self.cluster.set_recent_usage(UserName(user), *usage);
    }
}

fn requeue(job: &mut Active) {
    job.view.placed.clear();
    job.view.earlier_run_time = Millis(job.done);
    job.view.demand = Demand::Gang;
    job.view.admission = None;
    job.view.is_releasing = false;
    if job.view.saving == Saving::Unknown {
        job.done = 0;
    }
}

impl World {
    fn apply(&mut self, action: Action) {
        match action {
            Action::Bind(placement) => self.bind(placement, |demand| *demand == Demand::Gang),
            Action::Rebind(placement) => {
                self.bind(placement, |demand| matches!(demand, Demand::Repair { .. }))
            }
            Action::Extend(placement) => self.extend(placement),
            Action::Grow { job, attempt } => self.change(job, attempt, |world, job| {
                assert_eq!(job.view.demand, Demand::Growth);
                world.begin_repair(job, job.view.roles[0].replicas + job.view.optional);
            }),
            Action::Requeue { job, attempt } => self.change(job, attempt, |_, job| {
                assert!(matches!(job.view.demand, Demand::Repair { .. }));
                requeue(job);
            }),
            Action::Evict { .. } => panic!("no queue is being drained"),
            Action::RaiseTimeLimit { .. } => panic!("rounds leave time limits as they are"),
            Action::Preempt { job, attempt, victims, nomination } => {
                assert!(!self.job(job).never_preempts);
                for victim in victims.iter() {
                    self.stop(victim);
                }
                self.check_room(job, &nomination);
                self.change(job, attempt, |_, job| job.view.nomination = Some(nomination));
            }
        }
    }

    fn change(&mut self, id: JobId, attempt: Attempt, change: impl FnOnce(&mut Self, &mut Active)) {
        let mut job = self.active.remove(&id).unwrap();
        assert_eq!(job.view.attempt, attempt);
        change(self, &mut job);
        self.cluster.set_job(job.view.clone());
        self.active.insert(id, job);
    }

    fn bind(&mut self, placement: Placement, is_expected: fn(&Demand) -> bool) {
        let Placement { job: id, attempt, slots, admission } = placement;
        let is_admission = self.active[&id].view.demand == Demand::Gang;
        self.change(id, attempt, |world, job| {
            let view = &mut job.view;
            let spec = world.job(id);
            let now = world.now;
            assert!(is_expected(&view.demand), "job {id} has the demand {:?}", view.demand);
            let sizes = spec.replicas..=spec.replicas + spec.optional;
            assert!(sizes.contains(&(slots.len() as u32)), "job {id} starts in part");
            world.check_nodes(id, &slots);
            let since = view.placed.first().map_or(now, |replica| replica.since);
            view.placed =
                (0..).zip(&slots).map(|(rank, slot)| replica(rank, *slot, since)).collect();
            view.demand =
                if *sizes.end() > slots.len() as u32 { Demand::Growth } else { Demand::Satisfied };
            (view.attempt, view.admission, view.nomination) =
                (attempt.next(), Some(admission), None);
            view.was_preempted = false;
            job.resumed = Some(now);
        });
        self.check_capacity();
        if is_admission || self.spec.outages.is_empty() {
            self.check_quotas(id);
        }
    }

    fn extend(&mut self, placement: Placement) {
        let Placement { job: id, attempt, slots, admission } = placement;
        self.check_nodes(id, &slots);
        self.change(id, attempt, |world, job| {
            let Demand::Replicas(wanted) = job.view.demand else { panic!("job {id} is no array") };
            job.view.demand = Demand::Replicas(wanted.checked_sub(slots.len() as u32).unwrap());
            job.view.indexes.waiting -= slots.len() as u32;
            job.view.indexes.last_start = Some(world.now);
            admit_indexes(&mut job.view, admission);
            job.view.nomination = None;
            let stopping = job.view.placed.iter().filter(|replica| replica.is_releasing).count();
            job.preempted_indexes = job.preempted_indexes.saturating_sub(slots.len()).max(stopping);
            job.view.was_preempted = job.preempted_indexes > 0;
            for slot in slots {
                job.view.placed.push(replica(job.next_rank, slot, world.now));
                job.next_rank += 1;
            }
        });
        self.check_capacity();
        self.check_quotas(id);
    }

    fn stop(&mut self, victim: &Victim) {
        self.preemptions.push((self.now, victim.job));
        self.change(victim.job, victim.attempt, |world, job| {
            let is_array = job.view.policy.array.is_some();
            let now = world.now;
            job.stopped.get_or_insert(now.plus(STOP_TIME));
            job.view.is_releasing |= victim.ranks.is_empty();
            job.view.was_preempted = true;
            job.preempted_indexes += if is_array { victim.ranks.len() } else { 0 };
            for replica in &mut job.view.placed {
                if victim.ranks.is_empty() || victim.ranks.contains(&replica.rank) {
                    assert!(now.since(replica.since) >= DEFAULT_MIN_RUN_TIME);
                    replica.is_releasing = true;
                    if is_array {
                        world.record(victim.job, replica.since, 1);
                    }
                }
            }
            if !is_array {
                world.pause(job);
                job.view.demand = Demand::Satisfied;
                let staying =
                    job.view.placed.iter().filter(|replica| !replica.is_releasing).count();
                assert!(job.view.is_releasing || staying as u32 >= job.view.roles[0].replicas);
            }
        });
    }

    fn check_nodes(&self, id: JobId, slots: &[Slot]) {
        assert!(slots.iter().all(|slot| self.is_open(slot.node)), "job {id} is on a closed node");
        let racks: BTreeSet<u32> = slots.iter().map(|slot| slot.node.0 / 2).collect();
        assert!(!self.job(id).needs_rack || racks.len() == 1, "job {id} spans racks");
    }

    /// The GPUs of the placed replicas that `counts` selects.
    fn gpus(&self, counts: impl Fn(&JobSpec, &PlacedReplica) -> bool) -> u64 {
        let of_job = |job: &Active| {
            let spec = self.job(job.view.id);
            spec.gpus
                * job.view.placed.iter().filter(|replica| counts(spec, replica)).count() as u64
        };
        self.active.values().map(of_job).sum()
    }

    fn check_capacity(&self) {
        for (node, gpus) in (0..).map(NodeId).zip(&self.spec.nodes) {
            let used = self.gpus(|_, replica| replica.slot.node == node);
            assert!(used <= *gpus, "a GPU of node {node} is sold twice");
        }
    }

    fn check_room(&self, id: JobId, nomination: &Nomination) {
        self.check_nodes(id, &nomination.slots);
        assert_eq!(nomination.slots.len() as u32, self.job(id).replicas);
        for (node, gpus) in (0..).map(NodeId).zip(&self.spec.nodes) {
            let staying =
                self.gpus(|_, replica| replica.slot.node == node && !replica.is_releasing);
            let nominated = nomination.slots.iter().filter(|slot| slot.node == node).count() as u64;
            assert!(staying + nominated * self.job(id).gpus <= *gpus, "job {id} preempts in vain");
        }
    }

    fn check_quotas(&self, id: JobId) {
        let spec = self.job(id);
        if spec.gpus == 0 {
            return;
        }
        let of_user = self.gpus(|job, _| job.user == spec.user);
        assert!(
            self.spec.gpus_per_user.is_none_or(|limit| of_user <= limit.into()),
            "a user's limit is exceeded"
        );
        let named = |job: &JobSpec| {
            self.spec.queues.iter().find(|queue| job.queue.as_ref() == Some(&queue.name))
        };
        let Some(queue) = named(spec) else { return };
        let borrowed =
            if queue.shares { queue.borrowing_limit.unwrap_or(u32::MAX.into()) } else { 0 };
        let of_queue = self.gpus(|job, _| job.queue == spec.queue);
        assert!(of_queue <= queue.gpus + borrowed, "the quota of {} is exceeded", queue.name);
        let cohort: u64 =
            self.spec.queues.iter().filter(|queue| queue.shares).map(|queue| queue.gpus).sum();
        let of_cohort = self.gpus(|job, _| named(job).is_some_and(|queue| queue.shares));
        assert!(!queue.shares || of_cohort <= cohort, "the quota of the cohort is exceeded");
    }
}

fn replica(rank: u32, slot: Slot, since: Timestamp) -> PlacedReplica {
    PlacedReplica { rank: Rank(rank), role: RoleIndex(0), slot, since, is_releasing: false }
}

/// Sets the terms of the indexes that are placed next. Those that are placed keep theirs.
fn admit_indexes(view: &mut JobView, admission: muster_model::Admission) {
    let terms = view.placed.iter().map(|replica| (replica.rank, view.admission_of(replica.rank)));
    let others =
        terms.filter_map(|(rank, own)| Some((rank, own.filter(|own| **own != admission)?)));
    view.indexes.admissions = others.map(|(rank, own)| (rank, own.clone())).collect();
    view.admission = Some(admission);
}
