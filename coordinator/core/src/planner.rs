//! Keeps the scheduler's [`Cluster`] up to date with the replicated state.
//!
//! Each call compares the state with that of the previous call, at a cost that is proportional to
//! the difference. Changed jobs are only noted until some job needs the scheduler.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::queues::update_config;
use muster_model::data::DataKind;
use muster_model::queues::{SchedulerConfig, StopPolicy};
use muster_model::{
    Action, Demand, GangPhase, JobId, Millis, NodeId, Pending, Timestamp, seeded_bug,
};
use muster_scheduler::{Cluster, Plan};
use muster_state::{ISOLATION_POLICIES, State, TimerKey, TimerKind, ViewInput};

/// How long a new leader gives agents to reconnect before it stops any gang for lack of room.
const WARM_UP: Millis = Millis(3000);

/// The scheduler, fed from successive states.
#[derive(Debug, Default)]
pub struct Planner {
    cluster: Cluster,
    /// The state and the nodes with a session, as of the previous call.
    seen: State,
    connected: BTreeSet<NodeId>,
    config: SchedulerConfig,
    /// Whether a queue evicts its jobs, which needs a round although no job waits.
    is_draining: bool,
    stale: Stale,
    /// The jobs that wait for slots, with what their views depend on.
    pending: BTreeMap<JobId, BTreeSet<ViewInput>>,
    /// The inverse of `pending`.
    dependents: BTreeMap<ViewInput, BTreeSet<JobId>>,
    /// The placed jobs whose queues may allow them more time than they were admitted with.
    unchecked_limits: BTreeSet<JobId>,
    warm_up_end: Option<Timestamp>,
}

/// What has changed since it was passed to the cluster.
#[derive(Debug, Default)]
struct Stale {
    config: bool,
    nodes: BTreeSet<NodeId>,
    jobs: BTreeSet<JobId>,
}

impl Planner {
    /// Runs one round of the scheduler. Only nodes in `connected` get new replicas.
    pub fn plan(&mut self, state: &State, connected: &BTreeSet<NodeId>, now: Timestamp) -> Plan {
        let warm_up_end = *self.warm_up_end.get_or_insert(now.plus(WARM_UP));
        let growing = self.growth_candidates(state);
        self.observe(state, connected);
        let raises = self.time_limit_raises();
        if self.pending.is_empty() && growing.is_empty() && !self.is_draining {
            return Plan { actions: raises, wake: None };
        }
        self.update_cluster(&growing);
        let is_warming_up = now < warm_up_end && self.awaits_sessions();
        self.cluster.set_preemption(!is_warming_up);
        let mut plan = self.cluster.plan(now);
        if is_warming_up {
            // The other actions may count on the quota that the gang would give up.
            if plan.actions.iter().any(|action| matches!(action, Action::Requeue { .. })) {
                plan.actions.clear();
            }
            plan.wake = Some(plan.wake.map_or(warm_up_end, |wake| wake.min(warm_up_end)));
        }
        // Their offer ends with this round.
        self.stale.jobs.extend(growing);
        plan.actions.extend(raises);
        plan
    }

    /// Lets running jobs follow their queues' time limits upwards.
    fn time_limit_raises(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        self.unchecked_limits.retain(|job| {
            let raises = self.seen.time_limit_raises(*job, &self.config);
            let is_outdated = !raises.is_empty();
            actions.extend(raises);
            is_outdated
        });
        actions
    }

    /// Adopts the reservations of the planner that decides, so that outlooks agree with its plans.
    pub fn follow(&mut self, deciding: &Self) {
        self.cluster.set_commitments(deciding.cluster.commitments());
    }

    /// Returns why each pending job waits, and until when.
    pub fn outlook(
        &mut self,
        state: &State,
        connected: &BTreeSet<NodeId>,
        now: Timestamp,
    ) -> BTreeMap<JobId, Pending> {
        self.observe(state, connected);
        if self.pending.is_empty() {
            return BTreeMap::new();
        }
        self.update_cluster(&BTreeSet::new());
        self.cluster.set_preemption(true);
        self.cluster.outlook(now)
    }

    /// Whether a node counts as ready, but its agent has no session.
    fn awaits_sessions(&self) -> bool {
        let mut nodes = self.seen.tables().nodes.iter();
        nodes.any(|(id, node)| node.phase.is_ready() && !self.connected.contains(id))
    }

    /// Returns the running gangs that may grow in this round: those that were scaled or whose timer
    /// has fired. Nodes that join within one interval of that timer then cause a single restart.
    fn growth_candidates(&self, state: &State) -> BTreeSet<JobId> {
        let old = self.seen.tables();
        let new = state.tables();
        // The timer is also set when a generation opens, which is too early to restart again.
        let has_kept_running = |job: &JobId| {
            old.gangs.get(job).zip(new.gangs.get(job)).is_some_and(|(old, new)| {
                old.phase == GangPhase::Running && old.generation == new.generation
            })
        };
        let is_rearmed =
            |key: &&TimerKey| key.kind == TimerKind::Resize && new.timers.get(key).is_some();
        let timers = new.timers.changed_since(&old.timers).filter(is_rearmed);
        timers.map(|key| key.job).filter(has_kept_running).collect()
    }
}

impl Planner {
    /// Notes what has changed since the previous call.
    fn observe(&mut self, state: &State, connected: &BTreeSet<NodeId>) {
        let previous = std::mem::replace(&mut self.seen, state.clone());
        let old = previous.tables();
        let new = state.tables();
        let mut jobs: BTreeSet<JobId> = new.jobs.changed_since(&old.jobs).copied().collect();
        for id in new.jobs.changed_since(&old.jobs) {
            jobs.extend(self.dependents.get(&ViewInput::Predecessor(*id)).into_iter().flatten());
        }
        jobs.extend(new.statuses.changed_since(&old.statuses));
        jobs.extend(new.gangs.changed_since(&old.gangs));
        jobs.extend(new.trainings.changed_since(&old.trainings));
        jobs.extend(new.timelines.changed_since(&old.timelines));
        jobs.extend(new.replicas.changed_since(&old.replicas).map(|id| id.job));

        let changed_nodes: BTreeSet<NodeId> =
            new.nodes.changed_since(&old.nodes).copied().collect();
        let has_new_storage = new.storages.changed_since(&old.storages).next().is_some();
        if !changed_nodes.is_empty() || has_new_storage {
            jobs.extend(self.jobs_of_claims(state.claims_affected_by(&previous, &changed_nodes)));
        }
        if !changed_nodes.is_empty() || has_new_storage || self.connected != *connected {
            jobs.extend(self.dependents.get(&ViewInput::Nodes).into_iter().flatten());
        }
        // An evicted gang stops keeping its slots when one of its nodes is lost.
        let is_lost = |id: &&NodeId| !state.node(**id).is_some_and(|node| node.phase.is_ready());
        let lost = changed_nodes.iter().filter(is_lost);
        jobs.extend(lost.flat_map(|node| state.replicas_on(*node)).map(|id| id.job));
        self.stale.nodes.extend(changed_nodes);
        if self.connected != *connected {
            self.stale.nodes.extend(self.connected.symmetric_difference(connected));
            self.connected.clone_from(connected);
        }

        for key in new.data.changed_since(&old.data).filter(|key| key.kind == DataKind::Claim) {
            let claim =
                ViewInput::Claim { namespace: key.namespace.clone(), name: key.name.clone() };
            jobs.extend(self.dependents.get(&claim).into_iter().flatten());
        }

        // A token can make its holder an owner of the cluster, or end that.
        let mut affects_all = new.tokens.changed_since(&old.tokens).any(|id| {
            let token = new.tokens.get(id).or_else(|| old.tokens.get(id));
            token.is_some_and(|token| token.grants().contains(&muster_model::Grant::everything()))
        });
        let mut has_new_config = false;
        for key in new.objects.changed_since(&old.objects) {
            let json = new.objects.get(key).map(|object| object.json.as_str());
            has_new_config |= update_config(&mut self.config, key, json);
            affects_all |= key.resource == ISOLATION_POLICIES;
            jobs.extend(self.dependents.get(&ViewInput::Object(key.clone())).into_iter().flatten());
        }
        if has_new_config {
            self.stale.config = true;
            let placed = new.gangs.iter().filter(|(_, gang)| gang.phase.is_placed());
            self.unchecked_limits.extend(placed.map(|(id, _)| id));
            self.is_draining = drains_a_queue(&self.config);
        }
        if affects_all {
            let active = new.gangs.iter().filter(|(_, gang)| gang.phase != GangPhase::Released);
            jobs.extend(active.map(|(id, _)| id));
        }

        for user in state.recent_usage().changed_since(previous.recent_usage()) {
            let usage = state.recent_usage().get(user).copied().unwrap_or_default();
            self.cluster.set_recent_usage(user.clone(), usage);
        }
        for job in jobs {
            self.observe_job(state, job);
        }
    }

    /// The pending jobs of the claims that `selects` accepts by their namespace and name.
    fn jobs_of_claims(&self, selects: impl Fn(&str, &str) -> bool) -> BTreeSet<JobId> {
        let mut jobs = BTreeSet::new();
        for (input, dependents) in &self.dependents {
            if let ViewInput::Claim { namespace, name } = input
                && selects(namespace, name)
            {
                jobs.extend(dependents);
            }
        }
        jobs
    }

    fn observe_job(&mut self, state: &State, job: JobId) {
        for input in self.pending.remove(&job).into_iter().flatten() {
            if let Some(jobs) = self.dependents.get_mut(&input) {
                jobs.remove(&job);
                if jobs.is_empty() {
                    self.dependents.remove(&input);
                }
            }
        }
        if state.gang(job).is_some_and(|gang| gang.phase.is_placed()) {
            self.unchecked_limits.insert(job);
        } else {
            self.unchecked_limits.remove(&job);
        }
        if state.is_pending(job) {
            let inputs = state.view_inputs(job);
            for input in &inputs {
                self.dependents.entry(input.clone()).or_default().insert(job);
            }
            self.pending.insert(job, inputs);
        }
        if state.gang(job).is_some_and(|gang| gang.phase != GangPhase::Released) {
            self.stale.jobs.insert(job);
        } else {
            self.stale.jobs.remove(&job);
            self.cluster.remove_job(job);
        }
    }

    /// Passes the noted changes to the cluster. Of the gangs that could grow, only those in
    /// `growing` ask to.
    fn update_cluster(&mut self, growing: &BTreeSet<JobId>) {
        let Stale { config, nodes, mut jobs } = std::mem::take(&mut self.stale);
        if config {
            self.cluster.set_config(self.config.clone());
        }
        for id in nodes {
            match self.seen.node_view(id) {
                Some(mut node) => {
                    node.usable &= self.connected.contains(&id);
                    self.cluster.set_node(node);
                }
                None => self.cluster.remove_node(id),
            }
        }
        jobs.extend(growing);
        let mut views = self.seen.job_views();
        for mut job in jobs.into_iter().filter_map(|id| views.get(id)) {
            if job.demand == Demand::Growth && !growing.contains(&job.id) {
                job.demand = Demand::Satisfied;
            }
            if seeded_bug("forget_running_jobs") && job.demand == Demand::Satisfied {
                job.placed.clear();
            }
            self.cluster.set_job(job);
        }
    }
}

fn drains_a_queue(config: &SchedulerConfig) -> bool {
    let local_queues = config.local_queues.values().flat_map(BTreeMap::values);
    let policies = config.queues.values().map(|queue| queue.stop);
    policies
        .chain(local_queues.map(|queue| queue.stop))
        .any(|stop| stop == StopPolicy::HoldAndDrain)
}
