//! The scheduler's picture of the cluster, which its owner updates as things change.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::queues::SchedulerConfig;
use muster_model::{
    Action, Demand, JobId, JobView, NodeId, NodeView, Pending, RecentUsage, Timestamp, UserName,
};

use crate::holdings::Holdings;
use crate::id_map::IdMap;
use crate::job::{Job, Need};
use crate::line::Line;
use crate::maintenance::{self, Reviews};
use crate::nodes::Nodes;
use crate::quotas::Quotas;
use crate::round::{Commitments, Memory, Round};
use crate::users::Users;

/// Nodes, jobs, queues and usage. An update costs in proportion to the job or node that changes.
#[derive(Debug, Default)]
pub struct Cluster {
    pub(crate) nodes: Nodes,
    pub(crate) quotas: Quotas,
    pub(crate) records: Records,
    pub(crate) memory: Memory,
}

/// The part of the cluster that a round only reads.
#[derive(Debug, Default)]
pub(crate) struct Records {
    pub(crate) jobs: IdMap<JobId, Box<Job>>,
    pub(crate) line: Line,
    pub(crate) holdings: Holdings,
    pub(crate) users: Users,
    /// The gangs that are under repair or would grow.
    pub(crate) resizing: BTreeSet<JobId>,
    /// The waiting jobs for which victims are making room.
    pub(crate) nominees: BTreeSet<JobId>,
    /// The jobs that run in a queue that is being drained.
    pub(crate) draining: BTreeSet<JobId>,
    /// The jobs that count toward the limit of long jobs.
    pub(crate) long_jobs: BTreeSet<JobId>,
    pub(crate) forbids_preemption: bool,
    reviews: Reviews,
}

/// The result of a round.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// They can all be applied, in this order.
    pub actions: Vec<Action>,
    /// When to plan again even if nothing changes.
    pub wake: Option<Timestamp>,
}

impl Cluster {
    /// Adds or updates a node.
    pub fn set_node(&mut self, mut node: NodeView) {
        maintenance::label_node(&mut node, &self.quotas.config().maintenance_windows);
        if self.nodes.has_node(&node) {
            return;
        }
        self.memory.note_change();
        self.records.holdings.add_node(node.id);
        self.nodes.set_node(node);
    }

    pub fn remove_node(&mut self, id: NodeId) {
        self.records.holdings.remove_node(id);
        self.nodes.remove_node(id);
    }

    /// Adds or updates a job. Free resources are derived from the replicas that jobs have placed.
    pub fn set_job(&mut self, view: JobView) {
        let mut job = Box::new(self.new_job(view));
        if let Some(old) = self.take_job(job.view.id)
            && job.view.placed.is_empty()
            && !job.is_array
        {
            job.former = if old.view.placed.is_empty() { old.former } else { old.view.placed };
        }
        if job.waiter().is_none() {
            self.memory.forget(job.view.id);
        }
        self.put_job(job);
    }

    pub fn remove_job(&mut self, id: JobId) {
        self.take_job(id);
        self.records.reviews.forget(id);
        self.memory.forget(id);
    }

    /// Replaces the queues and classes. Unless nothing has changed, this resolves every job again.
    pub fn set_config(&mut self, config: SchedulerConfig) {
        if config == *self.quotas.config() {
            return;
        }
        let ids: Vec<JobId> = self.records.jobs.values().map(|job| job.view.id).collect();
        let jobs: Vec<Box<Job>> = ids.into_iter().filter_map(|id| self.take_job(id)).collect();
        self.nodes.set_headroom(&config.gpu_headroom);
        let has_new_windows =
            config.maintenance_windows != self.quotas.config().maintenance_windows;
        self.quotas = Quotas::new(config);
        if has_new_windows {
            let nodes: Vec<NodeView> = self.nodes.views().cloned().collect();
            for node in nodes {
                self.set_node(node);
            }
        }
        self.memory.forget_classes();
        for old in jobs {
            let job = self.new_job(maintenance::unrestricted_view(&old));
            self.put_job(Box::new(Job { former: old.former, ..job }));
        }
    }

    /// Sets the usage of a user's ended attempts. The scheduler adds the running ones.
    pub fn set_recent_usage(&mut self, user: UserName, usage: RecentUsage) {
        self.records.users.set_ended(&user, usage);
    }

    /// Sets whether plans may stop jobs. They may by default.
    pub fn set_preemption(&mut self, is_allowed: bool) {
        self.records.forbids_preemption = !is_allowed;
    }

    pub fn commitments(&self) -> Commitments {
        self.memory.commitments()
    }

    /// Adopts the commitments of the cluster that plans, for outlooks that agree with its plans.
    pub fn set_commitments(&mut self, commitments: Commitments) {
        self.memory = commitments.0;
    }

    /// Runs a round. Its actions change nothing here until their results come back through
    /// [`Self::set_job`].
    pub fn plan(&mut self, now: Timestamp) -> Plan {
        self.review_jobs(now);
        let mut round = Round::new(self, now);
        round.run();
        let mut plan = round.plan();
        let abandoned = round.finish();
        for id in abandoned {
            self.records.nominees.remove(&id);
        }
        let window_end = maintenance::next_end(&self.quotas.config().maintenance_windows, now);
        plan.wake = plan.wake.into_iter().chain(window_end).min();
        plan
    }

    /// Explains each waiting job. This takes a pass over all of them, and affects no decision.
    pub fn outlook(&mut self, now: Timestamp) -> BTreeMap<JobId, Pending> {
        self.review_jobs(now);
        let memory = self.memory.clone();
        let mut outlook = crate::outlook::outlook(self, now);
        maintenance::correct_outlook(self, &mut outlook, now);
        self.memory = memory;
        outlook
    }

    /// Resolves a job, and keeps it from the nodes of the windows that it would run into.
    fn new_job(&mut self, view: JobView) -> Job {
        let job = Job::new(view, &mut self.records.users, &mut self.nodes, &self.quotas);
        match self.records.reviews.restricted_view(&job, &self.quotas) {
            Some(view) => Job::new(view, &mut self.records.users, &mut self.nodes, &self.quotas),
            None => job,
        }
    }

    /// Resolves the jobs again that have begun or ceased to run into a maintenance window.
    fn review_jobs(&mut self, now: Timestamp) {
        for id in self.records.reviews.advance(now) {
            self.set_job(maintenance::unrestricted_view(&self.records.jobs[&id]));
        }
    }

    fn put_job(&mut self, job: Box<Job>) {
        let id = job.view.id;
        let records = &mut self.records;
        for replica in &job.view.placed {
            self.nodes.take(&job.shape, replica.role, replica.slot);
        }
        for holding in job.holdings() {
            records.holdings.insert(&job, holding);
            records.users.add_running(job.user, holding.weight, holding.since);
        }
        for held in &job.held {
            self.quotas.charge(held);
            let is_stopping = job.view.is_releasing
                || job.view.placed.iter().all(|replica| replica.is_releasing)
                || matches!(job.view.demand, Demand::Repair { .. });
            if held.assignment.is_draining && !is_stopping {
                records.draining.insert(id);
            }
            if held.assignment.is_long {
                records.long_jobs.insert(id);
            }
        }
        match &job.need {
            Need::Room(waiter) => {
                records.line.insert(&waiter.position);
                records.nominees.extend(job.view.nomination.as_ref().map(|_| id));
            }
            Need::Resize(_) => records.resizing.extend([id]),
            Need::Nothing | Need::Blocked(_) => {}
        }
        records.jobs.insert(id, job);
    }

    fn take_job(&mut self, id: JobId) -> Option<Box<Job>> {
        self.memory.note_change();
        let records = &mut self.records;
        let job = records.jobs.remove(&id)?;
        for replica in &job.view.placed {
            self.nodes.release(&job.shape, replica.role, replica.slot);
        }
        for holding in job.holdings() {
            records.holdings.remove(&job, holding);
            records.users.remove_running(job.user, holding.weight, holding.since);
        }
        for held in &job.held {
            self.quotas.release(held);
        }
        if let Some(waiter) = job.waiter() {
            records.line.remove(&waiter.position);
        }
        for set in [&mut records.resizing, &mut records.nominees, &mut records.draining] {
            set.remove(&id);
        }
        records.long_jobs.remove(&id);
        Some(job)
    }
}
