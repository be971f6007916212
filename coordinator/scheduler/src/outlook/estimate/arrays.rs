//! The indexes that arrays start in a simulation, each as soon as it fits.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_model::{Demand, JobId, Millis, RoleIndex, Timestamp};

use super::{End, Simulation};
use crate::holdings::Part;
use crate::job::{Job, flavored_shape};
use crate::nodes::{FOREVER, Shape};
use crate::quotas::{QueueId, QuotaClaim, Quotas};
use crate::round::Round;

/// An array with waiting indexes.
pub(super) struct Feed<'c> {
    job: &'c Job,
    /// The choices of flavors for one further index. There is at least one.
    choices: Vec<(QuotaClaim, Shape)>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Progress {
    job: JobId,
    pub(super) waiting: u32,
    running: u32,
    parallelism: u32,
    /// How many more indexes end before it is worth looking for a repetition.
    ends_before_skip: u32,
}

/// The arrays of each queue that are not in line, because their parallelism holds them back.
pub(super) fn throttled<'c>(round: &mut Round<'c>) -> BTreeMap<Option<QueueId>, Vec<Feed<'c>>> {
    let mut feeds: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let records = round.records;
    for job in records.jobs.values() {
        let has_waiting = job.view.indexes.as_ref().is_some_and(|indexes| indexes.waiting > 0);
        if !has_waiting || job.view.demand != Demand::Satisfied {
            continue;
        }
        let Ok(claims) = round.quotas.claims_beside(&job.full_view(), &job.held) else { continue };
        let flavored = |claim| flavored_shape(&job.shape, claim, round.nodes, round.quotas);
        let shapes: Vec<Shape> = claims.iter().map(flavored).collect();
        let feed = Feed::new(job, &claims, &shapes, round.quotas);
        feeds.entry(claims[0].assignment.queue).or_default().push(feed);
    }
    feeds
}

impl<'c> Feed<'c> {
    fn new(job: &'c Job, claims: &[QuotaClaim], shapes: &[Shape], quotas: &Quotas) -> Self {
        let request = job.request([RoleIndex(0)].into_iter());
        let claims = claims.iter().map(|claim| quotas.part(claim, &request));
        Self { job, choices: claims.zip(shapes.iter().cloned()).collect() }
    }

    pub(super) fn of_waiter(job: &'c Job, quotas: &Quotas) -> Option<Self> {
        let waiter = job.waiter()?;
        job.view.indexes.is_some().then(|| Self::new(job, &waiter.claims, &waiter.shapes, quotas))
    }

    /// Whether the array goes first when it is back in line. Between users, that depends on their
    /// usage, and the array's user is the one who is using resources.
    pub(super) fn is_ahead_of(&self, other: &Job) -> bool {
        let own = self.choices[0].0.assignment.priority;
        let is_older =
            self.job.user == other.user && self.job.view.submitted <= other.view.submitted;
        other.waiter().is_some_and(|waiter| {
            let priority = waiter.assignment().priority;
            own > priority || own == priority && is_older
        })
    }
}

impl<'c> Simulation<'_, 'c> {
    /// Lets an array start its other indexes. The simulation has already started `simulated`.
    pub(super) fn add_feed(&mut self, feed: Feed<'c>, simulated: u32) {
        let view = &feed.job.view;
        let Some(indexes) = &view.indexes else { return };
        let own = self.ends.iter().enumerate().filter(|(_, (_, id))| id.job == view.id);
        let granted = own.clone().filter(|(_, (_, id))| matches!(id.part, Part::Granted(_)));
        let started = granted.count() as u32 + simulated;
        let ended = own.take_while(|(position, _)| *position < self.ended).count() as u32;

        // Indexes without a time limit have no ends to count, and never make room for others.
        if started == 0 && self.round.is_satisfied(feed.job) {
            return;
        }
        self.progress.push(Progress {
            job: view.id,
            waiting: indexes.waiting.saturating_sub(started),
            running: (view.placed.len() as u32 + started).saturating_sub(ended),
            parallelism: indexes.parallelism,
            ends_before_skip: 0,
        });
        self.feeds.push(feed);
    }

    /// Starts the indexes that fit now.
    pub(super) fn feed(&mut self) {
        let feeds = std::mem::take(&mut self.feeds);
        for (position, feed) in feeds.iter().enumerate() {
            let Progress { waiting, running, parallelism, .. } = self.progress[position];
            let startable = waiting.min(parallelism.saturating_sub(running));
            if startable == 0 {
                continue;
            }

            let choices: Vec<_> =
                feed.choices.iter().map(|(claim, shape)| (claim, shape)).collect();
            for _ in 0..startable {
                if self.budget == 0 || !self.start_now(feed.job, &choices) {
                    break;
                }
                self.progress[position].waiting -= 1;
                self.progress[position].running += 1;
            }
        }
        self.feeds = feeds;
    }

    pub(super) fn note_end(&mut self, job: JobId) {
        if let Some(array) = self.progress.iter_mut().find(|array| array.job == job) {
            array.running = array.running.saturating_sub(1);
            array.ends_before_skip = array.ends_before_skip.saturating_sub(1);
        }
    }

    /// Skips the time in which nothing happens except that each index of one array makes room for
    /// its next. The cost of an estimate then does not depend on the size of the array.
    pub(super) fn skip_repetitions(&mut self, stopped: &mut Vec<End>) {
        let Some(Reverse((_, next))) = self.running.peek() else { return };
        let job = self.started[*next].job;
        let Some(position) = self.progress.iter().position(|array| array.job == job) else {
            return;
        };
        let Progress { waiting, running, ends_before_skip, .. } = self.progress[position];
        if ends_before_skip > 0 || running == 0 || waiting < running {
            return;
        }
        self.progress[position].ends_before_skip = running;

        let (own, others): (Vec<End>, Vec<End>) =
            self.running.iter().partition(|Reverse((_, index))| self.started[*index].job == job);
        let last_own = own.iter().map(|Reverse((end, _))| *end).max().unwrap_or(FOREVER);
        let other_ends = others.iter().map(|Reverse((end, _))| *end);
        let next_other = other_ends.chain(self.ends.get(self.ended).map(|(end, _)| *end)).min();
        let feed = &self.feeds[position];
        let period = feed.job.end(&feed.choices[0].0.assignment, Timestamp(0)).0;
        if own.len() != running as usize || last_own == FOREVER || period == 0 {
            return;
        }
        let undisturbed = next_other.unwrap_or(FOREVER).since(last_own).0 / period;
        let periods = (waiting / running).min(u32::try_from(undisturbed).unwrap_or(u32::MAX));
        if periods == 0 {
            return;
        }

        self.progress[position].waiting -= periods * running;
        self.running = others.into();
        for Reverse((end, index)) in own {
            let later = end.plus(Millis(period.saturating_mul(periods.into())));
            self.running.push(Reverse((later, self.started.len())));
            self.started.push(self.started[index].clone());
            stopped.push(Reverse((end, index)));
        }
    }
}
