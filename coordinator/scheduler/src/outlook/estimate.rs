//! Estimates starts by letting every job run to its time limit.
//!
//! Each queue is simulated by itself, with its jobs in order. A job that depends on one without a
//! time limit gets no estimate. An array goes on starting indexes ahead of the jobs behind it.

mod arrays;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use muster_model::{JobId, Slot, Timestamp};

use self::arrays::{Feed, Progress};
use crate::holdings::HoldingId;
use crate::job::Job;
use crate::nodes::{FOREVER, Shape};
use crate::quotas::{QueueId, QuotaClaim};
use crate::round::Round;

/// Limits for the simulated starts of one queue, and for the simulated ends of all.
const MAX_STARTS: usize = 1_000;
const MAX_ENDS: usize = 20_000;

pub(super) fn starts<'c>(
    round: &mut Round<'c>,
    lines: &BTreeMap<Option<QueueId>, Vec<&'c Job>>,
) -> BTreeMap<JobId, Timestamp> {
    let mut starts = BTreeMap::new();
    if lines.is_empty() {
        return starts;
    }

    let ends = round.ends();
    let mut throttled = arrays::throttled(round);
    let mut budget = MAX_ENDS;
    for (queue, line) in lines {
        let now = round.now;
        let mark = round.nodes.mark();
        let mut simulation = Simulation {
            round,
            ends: &ends,
            ended: 0,
            started: Vec::new(),
            running: BinaryHeap::new(),
            feeds: Vec::new(),
            progress: Vec::new(),
            now,
            budget,
        };

        let mut throttled = throttled.remove(queue).unwrap_or_default();
        for job in line.iter().take(MAX_STARTS) {
            for feed in throttled.extract_if(.., |feed| feed.is_ahead_of(job)) {
                simulation.add_feed(feed, 0);
            }

            let id = job.view.id;
            // A reservation does not hold back the indexes that are ahead of it.
            let is_behind_indexes = simulation.progress.iter().any(|array| array.waiting > 0);
            let reserved =
                if is_behind_indexes { None } else { simulation.round.reserved_start(id) };
            let is_served = simulation.round.is_satisfied(job) || simulation.round.awaits_room(id);
            let start = if is_served { Some(now) } else { simulation.start(job) };
            starts.extend(reserved.or(start).map(|start| (id, start)));

            if start.is_some()
                && let Some(feed) = Feed::of_waiter(job, simulation.round.quotas)
            {
                simulation.add_feed(feed, u32::from(!is_served));
            }
        }

        budget = simulation.finish();
        round.nodes.undo(mark);
    }

    starts
}

struct Simulation<'s, 'c> {
    round: &'s mut Round<'c>,
    ends: &'s [(Timestamp, HoldingId)],
    /// How many of `ends` have been released.
    ended: usize,
    started: Vec<Started>,
    /// The ends of those in `started` that have not been released, with their indexes.
    running: BinaryHeap<End>,
    /// The arrays that are ahead of the next job, and how far each has come.
    feeds: Vec<Feed<'c>>,
    progress: Vec<Progress>,
    now: Timestamp,
    budget: usize,
}

type End = Reverse<(Timestamp, usize)>;

#[derive(Clone)]
struct Started {
    job: JobId,
    shape: Shape,
    claim: QuotaClaim,
    slots: Vec<Slot>,
}

impl<'c> Simulation<'_, 'c> {
    /// Advances the time until the job fits, and starts it. If it never fits, the time stays.
    fn start(&mut self, job: &'c Job) -> Option<Timestamp> {
        let waiter = job.waiter()?;
        let choices = waiter.claims.iter().zip(&waiter.shapes);
        let choices: Vec<_> =
            choices.filter(|(_, shape)| self.round.nodes.could_fit_empty(shape)).collect();
        let before = self.now;
        let ended = self.ended;
        let started = self.started.len();
        let progress = self.progress.clone();
        let mut stopped = Vec::new();

        let mark = self.round.nodes.mark();
        while !choices.is_empty() {
            self.feed();
            if self.budget == 0 {
                break;
            }
            if self.start_now(job, &choices) {
                self.round.nodes.keep(mark);
                return Some(self.now);
            }

            self.skip_repetitions(&mut stopped);
            if !self.advance(&mut stopped) {
                break;
            }
        }

        self.round.nodes.undo(mark);
        self.ends[ended..self.ended].iter().for_each(|(_, id)| self.round.charge(*id));
        stopped.retain(|Reverse((_, index))| *index < started);
        for Reverse((_, index)) in &stopped {
            self.round.quotas.charge(&self.started[*index].claim);
        }
        if self.started.len() > started {
            for Reverse((_, index)) in self.running.iter().filter(|end| end.0.1 >= started) {
                self.round.quotas.release(&self.started[*index].claim);
            }
            self.running.retain(|Reverse((_, index))| *index < started);
            self.started.truncate(started);
        }

        self.running.extend(stopped);
        self.progress = progress;
        (self.now, self.ended) = (before, ended);
        None
    }

    /// Starts a gang or one index with the first choice of flavors that fits.
    fn start_now(&mut self, job: &Job, choices: &[(&QuotaClaim, &Shape)]) -> bool {
        self.budget = self.budget.saturating_sub(1);
        for &(claim, shape) in choices {
            if self.round.quotas.fit(claim).fits()
                && (choices.len() > 1 || self.round.nodes.fits(shape, Timestamp(0)))
                && let Some(slots) = self.round.nodes.fit(shape, 0, Timestamp(0))
            {
                self.round.nodes.take_gang(shape, &slots);
                self.round.quotas.charge(claim);
                self.running
                    .push(Reverse((job.end(&claim.assignment, self.now), self.started.len())));
                let shape = shape.clone();
                self.started.push(Started { job: job.view.id, shape, claim: claim.clone(), slots });
                return true;
            }
        }
        false
    }

    /// Ends the next job, if any has a time limit.
    fn advance(&mut self, stopped: &mut Vec<End>) -> bool {
        let simulated = self.running.peek().map_or(FOREVER, |Reverse((end, _))| *end);
        if let Some(&(end, id)) = self.ends.get(self.ended).filter(|(end, _)| *end <= simulated) {
            self.round.vacate(id);
            (self.now, self.ended) = (end, self.ended + 1);
            self.note_end(id.job);
        } else if simulated < FOREVER
            && let Some(Reverse((end, index))) = self.running.pop()
        {
            let Started { job, shape, claim, slots } = &self.started[index];
            for (rank, slot) in slots.iter().enumerate() {
                self.round.nodes.release(shape, shape.role_of(rank), *slot);
            }
            self.round.quotas.release(claim);
            stopped.push(Reverse((end, index)));
            self.now = end;
            self.note_end(*job);
        } else {
            return false;
        }
        true
    }

    /// Restores the quotas, and returns what is left of the budget.
    fn finish(self) -> usize {
        for Reverse((_, index)) in &self.running {
            self.round.quotas.release(&self.started[*index].claim);
        }
        self.ends[..self.ended].iter().for_each(|(_, id)| self.round.charge(*id));
        self.budget
    }
}
