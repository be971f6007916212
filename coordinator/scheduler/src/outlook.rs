//! Explains the waiting jobs: their place in line, what they wait for, and when they may start.

mod estimate;

use std::collections::BTreeMap;

use muster_model::{Demand, JobId, Pending, Timestamp, WHOLE_GPU, Wait};

use crate::cluster::Cluster;
use crate::job::{Job, Need, Waiter, gpu_millis};
use crate::nodes::Shape;
use crate::quotas::QueueId;
use crate::round::Round;

/// How many of the jobs directly ahead are named.
const MAX_AHEAD: usize = 5;

/// A detailed cause takes a pass over all nodes for each shape. After this many nodes, and beyond
/// this position, a job that could fit is only told that others are ahead.
const MAX_EXAMINED_NODES: usize = 250_000;
const MAX_EXAMINED_POSITION: usize = 2_000;

/// Limit for the indexes of an array that count toward its user's usage when positions are
/// computed.
const MAX_COUNTED_INDEXES: u32 = 1_000;

pub(crate) fn outlook(cluster: &mut Cluster, now: Timestamp) -> BTreeMap<JobId, Pending> {
    let mut round = Round::new(cluster, now);
    let lines = lines(&round);
    round.run();
    let starts = estimate::starts(&mut round, &lines);
    let mut examiner = Examiner { round, misfits: BTreeMap::new(), examined_nodes: 0 };

    let mut outlook = BTreeMap::new();
    for (queue, line) in &lines {
        let mut first_blocked = None;
        for (index, job) in line.iter().enumerate() {
            let (id, Some(waiter)) = (job.view.id, job.waiter()) else { continue };
            let ahead = line[index.saturating_sub(MAX_AHEAD)..index].iter().rev();
            let cause = examiner.cause(job, waiter, index, first_blocked);
            if !examiner.round.is_satisfied(job) && examiner.is_possible(waiter) {
                first_blocked.get_or_insert(id);
            }
            let pending = Pending {
                cause,
                position: Some(index as u32 + 1),
                ahead: ahead.map(|other| other.view.id).collect(),
                estimated_start: starts.get(&id).copied(),
                queue: queue.map(|queue| examiner.round.quotas.queue_name(queue).clone()),
                priority: waiter.assignment().priority,
            };
            outlook.insert(id, pending);
        }
    }

    let round = examiner.round;
    for job in round.records.jobs.values() {
        let cause = match &job.need {
            Need::Blocked(wait) => Wait::clone(wait),
            Need::Resize(_) if job.view.demand != Demand::Growth => Wait::NotTriedYet,
            _ => continue,
        };
        let assignment = round.quotas.assignment(&job.full_view());
        let queue = assignment.queue.map(|queue| round.quotas.queue_name(queue).clone());
        let ahead = Vec::new();
        let priority = assignment.priority;
        let pending =
            Pending { cause, position: None, ahead, estimated_start: None, queue, priority };
        outlook.insert(job.view.id, pending);
    }

    round.finish();
    outlook
}

/// The waiting jobs of each queue, in the order in which they would start if each fitted.
fn lines<'c>(round: &Round<'c>) -> BTreeMap<Option<QueueId>, Vec<&'c Job>> {
    let records = round.records;
    let mut lines: BTreeMap<Option<QueueId>, Vec<&Job>> = BTreeMap::new();
    let mut order = round.order();
    // Positions count within a queue, so the order among queues does not matter.
    while let Some(turn) = order.next(&|_, _| Default::default()) {
        let job: &Job = &records.jobs[&turn.job];
        let count = if let Demand::Replicas(count) = job.view.demand { count } else { 1 };
        let weight = job.min_weight().saturating_mul(count.min(MAX_COUNTED_INDEXES).into());
        order.count_start(&turn, job.user, weight);
        order.pass(&turn);
        lines
            .entry(job.waiter().and_then(|waiter| waiter.assignment().queue))
            .or_default()
            .push(job);
    }
    for line in lines.values_mut() {
        line.sort_by_key(|job| !records.nominees.contains(&job.view.id));
    }
    lines
}

struct Examiner<'c> {
    round: Round<'c>,
    /// Why each shape does not fit. `NotTriedYet` stands for one that does.
    misfits: BTreeMap<u64, Wait>,
    examined_nodes: usize,
}

impl<'c> Examiner<'c> {
    fn is_possible(&mut self, waiter: &Waiter) -> bool {
        waiter.shapes.iter().any(|shape| self.round.nodes.could_fit_empty(shape))
    }

    fn cause(
        &mut self,
        job: &'c Job,
        waiter: &Waiter,
        index: usize,
        first_blocked: Option<JobId>,
    ) -> Wait {
        if self.round.is_satisfied(job) {
            return Wait::NotTriedYet;
        }
        if self.round.awaits_room(job.view.id) {
            return Wait::Preempting;
        }

        let ranked = self.round.quotas.ranked(&waiter.claims);
        let possible = ranked
            .iter()
            .filter(|(choice, _)| self.round.nodes.could_fit_empty(&waiter.shapes[*choice]));
        let Some(&(choice, fit)) = possible.min_by_key(|(_, fit)| !fit.fits()) else {
            return self.misfit(&waiter.shapes[0]);
        };

        let shape = &waiter.shapes[choice];
        let is_costly =
            self.examined_nodes > MAX_EXAMINED_NODES && !self.misfits.contains_key(&shape.id());
        let behind = first_blocked.map(|job| Wait::BehindOlder { job });
        let is_far_back = index >= MAX_EXAMINED_POSITION || is_costly && fit.fits();
        if let Some(behind) = behind.clone()
            && (waiter.position.is_strict_fifo || is_far_back)
        {
            return behind;
        }

        if let Some(wait) = self.round.quotas.explain(&waiter.claims[choice]) {
            return self.round.with_preemption_rule(job, choice, wait);
        }
        match self.misfit(shape) {
            Wait::NotTriedYet => {
                self.round.obstacle(job, choice).or(behind).unwrap_or(Wait::NotTriedYet)
            }
            wait => self.round.with_preemption_rule(job, choice, wait),
        }
    }

    fn misfit(&mut self, shape: &Shape) -> Wait {
        if let Some(wait) = self.misfits.get(&shape.id()) {
            return wait.clone();
        }
        let nodes = &mut *self.round.nodes;
        let known = &self.round.records.holdings.by_node;
        self.examined_nodes += known.len();
        let mut wait = nodes.misfit(shape);
        let need = gpu_millis(shape);
        if let Wait::NotEnoughFree { shortage, .. } = &wait
            && shortage.resource.is_nvidia_device()
            && (1..=nodes.total_free_gpu_millis()).contains(&need)
        {
            let whole_gpus = |node: &_| match nodes.free_gpu_millis(*node) / u64::from(WHOLE_GPU) {
                0 => 0,
                free => free * u64::from(nodes.can_use(shape, *node)),
            };
            let free_gpus: u64 = known.keys().map(whole_gpus).sum();
            if free_gpus * u64::from(WHOLE_GPU) >= need {
                wait = Wait::Fragmented { free_gpus, shortage: Box::new(wait) };
            }
        }
        self.misfits.insert(shape.id(), wait.clone());
        wait
    }
}
