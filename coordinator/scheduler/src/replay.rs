//! Runs the scheduler on a trace of jobs, in virtual time.
//!
//! Jobs start at once and never fail. The scheduler sees a generous time limit, not the duration.

mod csv;
mod perturb;
mod policies;
mod report;
mod sacct;
#[cfg(test)]
mod tests;
mod trace;

use std::collections::{BTreeMap, BTreeSet};

use muster_model::queues::SchedulerConfig;
use muster_model::{
    Action, Attempt, Demand, JobId, JobView, Millis, Namespace, NodeId, NodeName, NodeRules,
    NodeView, PlacedReplica, Placement, Rank, RecentUsage, ResourceName, Resources, RoleIndex,
    RoleName, RoleView, Saving, SchedulingPolicy, Timestamp, UserName, WHOLE_GPU,
};

pub use self::perturb::perturbed;
pub use self::policies::namespace_of_team;
use self::report::Outcome;
pub use self::report::{Report, Unscheduled, Waits};
pub use self::trace::{CellProblem, TraceError, TraceJob, read_trace};
use crate::Cluster;

/// The time for which a victim keeps its GPUs without making progress.
pub const PREEMPTION_COST: Millis = Millis(60_000);

/// A job gets the first of these limits, in hours, that is at least twice its duration.
const TIME_LIMITS: [u64; 6] = [1, 4, 24, 3 * 24, 7 * 24, 120 * 24];

/// The cluster on which a trace runs.
#[derive(Debug, Clone)]
pub struct Setup {
    pub gpus: u32,
    pub gpus_per_node: u32,
    pub config: SchedulerConfig,
    /// Whether all jobs are preemptible.
    pub is_preemptible: bool,
}

/// The time limit that a job of this duration asks for.
pub fn time_limit_for(duration: Millis) -> Option<Millis> {
    let mut limits = TIME_LIMITS.iter().map(|hours| Millis::from_secs(hours * 3600));
    limits.find(|limit| limit.0 / 2 >= duration.0)
}

/// Runs a trace to its end. `progress` gets the number of jobs that have finished.
pub fn replay(trace: &[TraceJob], mut setup: Setup, progress: &mut dyn FnMut(usize)) -> Report {
    let mut trace: Vec<&TraceJob> = trace.iter().collect();
    trace.sort_by_key(|job| job.submitted);
    policies::adapt(&mut setup.config, &trace);
    let submissions = trace.first().zip(trace.last());
    let (first, last) =
        submissions.map(|(first, last)| (first.submitted, last.submitted)).unwrap_or_default();
    let mut run = Run {
        cluster: Cluster::default(),
        gpus_per_node: setup.gpus_per_node.max(1).into(),
        is_preemptible: setup.is_preemptible,
        teams_without_queue: BTreeSet::new(),
        active: BTreeMap::new(),
        stops: BTreeSet::new(),
        usage: BTreeMap::new(),
        outcomes: vec![None; trace.len()],
        finished: 0,
        preemptions: 0,
        last_submission: last,
        busy: 0,
        trace,
    };
    run.add_nodes(setup.gpus.into());
    run.cluster.set_config(setup.config);

    let mut arrived = 0;
    let mut wake = None;
    let mut now = first;
    loop {
        let next_arrival = run.trace.get(arrived).map(|job| job.submitted);
        let next_stop = run.stops.first().map(|(at, _)| *at);
        let Some(next) = [next_arrival, next_stop, wake].into_iter().flatten().min() else { break };
        now = next;
        while let Some((_, id)) = run.stops.first().copied().filter(|(at, _)| *at <= now) {
            run.stops.pop_first();
            run.release(id, now);
        }
        while run.trace.get(arrived).is_some_and(|job| job.submitted <= now) {
            run.submit(JobId(arrived as u64));
            arrived += 1;
        }
        let plan = run.cluster.plan(now);
        plan.actions.into_iter().for_each(|action| run.apply(action, now));
        wake = plan.wake;
        progress(run.finished);
    }

    let capacity = f64::from(setup.gpus) * f64::from(WHOLE_GPU) * last.since(first).0 as f64;
    let utilization = (capacity > 0.0).then(|| run.busy as f64 / capacity);
    let stuck = run.cluster.outlook(now);
    let outcomes = run.trace.iter().zip(&run.outcomes);
    let finished = outcomes.filter_map(|(job, outcome)| Some((*job, (*outcome)?)));
    Report {
        utilization,
        preemptions: run.preemptions,
        teams_without_queue: run.teams_without_queue.into_iter().map(str::to_owned).collect(),
        ..Report::new(finished, run.gpus_per_node, stuck)
    }
}

struct Run<'t> {
    /// In the order of submission. A job's id is its index.
    trace: Vec<&'t TraceJob>,
    cluster: Cluster,
    gpus_per_node: u64,
    is_preemptible: bool,
    teams_without_queue: BTreeSet<&'t str>,
    active: BTreeMap<JobId, Active>,
    /// When each placed job releases its GPUs.
    stops: BTreeSet<(Timestamp, JobId)>,
    usage: BTreeMap<&'t UserName, RecentUsage>,
    outcomes: Vec<Option<Outcome>>,
    finished: usize,
    preemptions: u64,
    last_submission: Timestamp,
    /// The work that was done until the last submission, in thousandths of a GPU times
    /// milliseconds.
    busy: u128,
}

/// A job that waits or runs.
struct Active {
    view: JobView,
    /// When the current placement ends.
    stop: Timestamp,
}

impl Run<'_> {
    fn add_nodes(&mut self, gpus: u64) {
        for index in 0..gpus.div_ceil(self.gpus_per_node) {
            let gpus = (gpus - index * self.gpus_per_node).min(self.gpus_per_node);
            let Ok(name) = NodeName::new(format!("node-{index}")) else { continue };
            self.cluster.set_node(NodeView {
                id: NodeId(index as u32),
                name,
                labels: BTreeMap::new(),
                capacity: Resources::new().with(ResourceName::nvidia_gpu(), gpus),
                usable: true,
                cordoned: false,
                taints: Vec::new(),
            });
        }
    }

    fn submit(&mut self, id: JobId) {
        let job = self.trace[id.0 as usize];
        let config = self.cluster.quotas.config();
        let (namespace, policy) = policies::namespace_and_policy(config, job);
        let namespace = namespace.unwrap_or_else(Namespace::default_namespace);
        if config.has_queues() && matches!(config.local_queue(&policy, &namespace), Ok(None)) {
            self.teams_without_queue.insert(&job.team);
        }

        let mut view = JobView {
            id,
            attempt: Attempt(0),
            namespace,
            user: job.user.clone(),
            submitted: job.submitted,
            policy: SchedulingPolicy { preemptible: self.is_preemptible, ..policy },
            roles: vec![self.role(job.gpu_millis)],
            optional: 0,
            demand: Demand::Gang,
            placed: Vec::new(),
            admission: None,
            is_releasing: false,
            time_limit: time_limit_for(job.duration),
            earlier_run_time: Millis(0),
            was_preempted: false,
            service_set: None,
            saving: Saving::OnRequest,
            nomination: None,
            indexes: Default::default(),
            granted_time_limit: None,
        };

        // Users ask for no more than their queue allows.
        let queue = config.open_queue(&view.policy, &view.namespace).ok().flatten();
        if config.time_limit(queue, view.time_limit).is_err() {
            view.time_limit = config.time_limit(queue, Some(Millis(0))).ok().flatten();
        }

        self.cluster.set_job(view.clone());
        self.active.insert(id, Active { view, stop: Timestamp(0) });
    }

    /// Splits a job into as few equal replicas as the size of a node allows.
    fn role(&self, gpu_millis: u64) -> RoleView {
        let gpus = gpu_millis.div_ceil(WHOLE_GPU.into()).max(1);
        let replicas = gpus.div_ceil(self.gpus_per_node);
        let share = u16::try_from(gpu_millis).ok().filter(|share| *share < WHOLE_GPU);
        let whole = if share.is_some() { 0 } else { gpus.div_ceil(replicas) };
        RoleView {
            name: RoleName("Worker".into()),
            replicas: replicas.try_into().unwrap_or(u32::MAX),
            request: Resources::new().with(ResourceName::nvidia_gpu(), whole),
            gpu_share: share.unwrap_or(0),
            rules: NodeRules::default(),
            spread: false,
            topology: None,
        }
    }

    fn apply(&mut self, action: Action, now: Timestamp) {
        match action {
            Action::Bind(placement) => self.start(placement, now),
            Action::Preempt { job, victims, nomination, .. } => {
                for victim in victims.iter() {
                    self.preempt(victim.job, now);
                }
                if let Some(active) = self.active.get_mut(&job) {
                    active.view.nomination = Some(nomination);
                    self.cluster.set_job(active.view.clone());
                }
            }
            // A trace has neither failures, elastic gangs nor arrays.
            Action::Rebind(_)
            | Action::Extend(_)
            | Action::Grow { .. }
            | Action::Evict { .. }
            | Action::RaiseTimeLimit { .. }
            | Action::Requeue { .. } => {}
        }
    }

    fn start(&mut self, placement: Placement, now: Timestamp) {
        let id = placement.job;
        let Some(Active { view, stop }) = self.active.get_mut(&id) else { return };
        let replica = |(rank, slot)| PlacedReplica {
            rank: Rank(rank),
            role: RoleIndex(0),
            slot,
            since: now,
            is_releasing: false,
        };
        view.placed = (0..).zip(placement.slots).map(replica).collect();
        view.attempt = view.attempt.next();
        view.demand = Demand::Satisfied;
        view.nomination = None;
        view.was_preempted = false;
        view.admission = Some(placement.admission);
        let run_time = run_time(self.trace[id.0 as usize], view);
        *stop = now.plus(Millis(run_time.0.saturating_sub(view.earlier_run_time.0)));
        self.stops.insert((*stop, id));
        self.cluster.set_job(view.clone());
    }

    fn preempt(&mut self, id: JobId, now: Timestamp) {
        self.count_work(id, now);
        let Some(Active { view, stop }) = self.active.get_mut(&id) else { return };
        self.preemptions += 1;
        self.stops.remove(&(*stop, id));
        *stop = now.plus(PREEMPTION_COST);
        self.stops.insert((*stop, id));
        view.is_releasing = true;
        view.was_preempted = true;
        self.cluster.set_job(view.clone());
    }

    /// Counts the progress of a job's placement, which ends now.
    fn count_work(&mut self, id: JobId, now: Timestamp) {
        let job = self.trace[id.0 as usize];
        let Some(Active { view, .. }) = self.active.get_mut(&id) else { return };
        let Some(since) = view.placed.first().map(|replica| replica.since) else { return };
        view.earlier_run_time.0 += now.since(since).0;
        let counted = now.min(self.last_submission).since(since);
        self.busy += u128::from(job.gpu_millis) * u128::from(counted.0);
    }

    fn release(&mut self, id: JobId, now: Timestamp) {
        let job = self.trace[id.0 as usize];
        let is_preempted = self.active.get(&id).is_some_and(|active| active.view.is_releasing);
        if !is_preempted {
            self.count_work(id, now);
        }
        let Some(Active { view, .. }) = self.active.get_mut(&id) else { return };
        let usage = self.usage.entry(&job.user).or_default();
        usage.add(job.gpu_millis, view.placed.first().map_or(now, |replica| replica.since), now);
        self.cluster.set_recent_usage(job.user.clone(), *usage);
        if is_preempted {
            view.placed.clear();
            view.demand = Demand::Gang;
            view.admission = None;
            view.is_releasing = false;
            self.cluster.set_job(view.clone());
        } else {
            let wait = now.since(job.submitted).0.saturating_sub(view.earlier_run_time.0);
            let is_killed = run_time(job, view) < job.duration;
            self.outcomes[id.0 as usize] = Some(Outcome { wait: Millis(wait), is_killed });
            self.finished += 1;
            self.active.remove(&id);
            self.cluster.remove_job(id);
        }
    }
}

/// A job runs for its duration, unless its queue's time limit stops it earlier.
fn run_time(job: &TraceJob, view: &JobView) -> Millis {
    let limit = view.admission.as_ref().and_then(|admission| admission.time_limit);
    limit.map_or(job.duration, |limit| limit.min(job.duration))
}
