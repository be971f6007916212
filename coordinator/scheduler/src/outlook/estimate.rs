//! Estimates starts by letting every job run to its time limit.
//!
//! Each queue is simulated by itself, with its jobs in order. A job that depends on one without a
//! time limit gets no estimate.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use muster_model::{JobId, Slot, Timestamp};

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
    let mut budget = MAX_ENDS;
    for line in lines.values() {
        let now = round.now;
        let mark = round.nodes.mark();
        let mut simulation = Simulation {
            round,
            ends: &ends,
            ended: 0,
            started: Vec::new(),
            running: BinaryHeap::new(),
            now,
            budget,
        };

        for job in line.iter().take(MAX_STARTS) {
            let id = job.view.id;
            let start = if simulation.round.is_satisfied(job) || simulation.round.awaits_room(id) {
                Some(now)
            } else {
                simulation.start(job)
            };
            starts.extend(simulation.round.reserved_start(id).or(start).map(|start| (id, start)));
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
    started: Vec<Started<'c>>,
    /// The ends of those in `started` that have not been released, with their indexes.
    running: BinaryHeap<Reverse<(Timestamp, usize)>>,
    now: Timestamp,
    budget: usize,
}

struct Started<'c> {
    shape: &'c Shape,
    claim: &'c QuotaClaim,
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
        let mut stopped = Vec::new();

        let mark = self.round.nodes.mark();
        while !choices.is_empty() && self.budget > 0 {
            self.budget -= 1;
            for &(claim, shape) in &choices {
                if self.round.quotas.fit(claim).fits()
                    && (choices.len() > 1 || self.round.nodes.fits(shape, Timestamp(0)))
                    && let Some(slots) = self.round.nodes.fit(shape, 0, Timestamp(0))
                {
                    self.round.nodes.keep(mark);
                    self.round.nodes.take_gang(shape, &slots);
                    self.round.quotas.charge(claim);
                    self.running
                        .push(Reverse((job.end(&claim.assignment, self.now), self.started.len())));
                    self.started.push(Started { shape, claim, slots });
                    return Some(self.now);
                }
            }

            if !self.advance(&mut stopped) {
                break;
            }
        }

        self.round.nodes.undo(mark);
        self.ends[ended..self.ended].iter().for_each(|(_, id)| self.round.charge(*id));
        for Reverse((_, index)) in &stopped {
            self.round.quotas.charge(self.started[*index].claim);
        }

        self.running.extend(stopped);
        (self.now, self.ended) = (before, ended);
        None
    }

    /// Ends the next job, if any has a time limit.
    fn advance(&mut self, stopped: &mut Vec<Reverse<(Timestamp, usize)>>) -> bool {
        let simulated = self.running.peek().map_or(FOREVER, |Reverse((end, _))| *end);
        if let Some(&(end, id)) = self.ends.get(self.ended).filter(|(end, _)| *end <= simulated) {
            self.round.vacate(id);
            (self.now, self.ended) = (end, self.ended + 1);
        } else if simulated < FOREVER
            && let Some(Reverse((end, index))) = self.running.pop()
        {
            let Started { shape, claim, slots } = &self.started[index];
            for (rank, slot) in slots.iter().enumerate() {
                self.round.nodes.release(shape, shape.role_of(rank), *slot);
            }
            self.round.quotas.release(claim);
            stopped.push(Reverse((end, index)));
            self.now = end;
        } else {
            return false;
        }
        true
    }

    /// Restores the quotas, and returns what is left of the budget.
    fn finish(self) -> usize {
        for Reverse((_, index)) in &self.running {
            self.round.quotas.release(self.started[*index].claim);
        }
        self.ends[..self.ended].iter().for_each(|(_, id)| self.round.charge(*id));
        self.budget
    }
}
