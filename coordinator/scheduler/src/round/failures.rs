//! Remembers the searches for victims that have failed, so that they are repeated only after a
//! change that could help them.

use std::cell::Cell;

use muster_model::{JobId, Millis, Timestamp};

use super::preempt::MAX_WORK;
use super::{Candidate, Round};
use crate::line::Class;
use crate::nodes::FOREVER;
use crate::quotas::{Fit, QueueId};
use crate::users::UserId;

/// A failed search that took more work than this is not repeated at once, even after a change.
const CHEAP_WORK: usize = 256;
/// The first delay is one millisecond for this much work. It doubles with each further failure.
const WORK_PER_DELAY: usize = 100;
const MIN_DELAY: Millis = Millis(50);
const MAX_DELAY: Millis = Millis(60_000);
/// Searches on a small cluster are cheap, so their delay is at most this much for each holding.
const MAX_DELAY_PER_HOLDING: Millis = Millis(100);

/// The jobs whose searches have the same result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Searcher {
    class: Class,
    choice: usize,
    /// Only set for a job that waits for its user's limit.
    user: Option<UserId>,
}

#[derive(Debug, Clone)]
pub(super) struct Failure {
    /// `None` if the search may succeed without any change, for example once a reservation ends.
    inputs: Option<Inputs>,
    /// When the next holding has run long enough to be a victim.
    exposure: Timestamp,
    /// Limits the rate of expensive searches on a cluster that changes all the time.
    not_before: Timestamp,
    delay: Millis,
    last_used: Timestamp,
}

/// Everything on which the result of a search depends, except for the time.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Inputs {
    job: JobId,
    /// The tree of queues, if no victims freed enough of its quota. Nothing else matters then.
    tree: Option<QueueId>,
    version: u64,
    grants: Vec<JobId>,
}

/// What a search learns about the changes that could help it.
#[derive(Debug)]
pub(super) struct Findings {
    exposure: Cell<Timestamp>,
    obstacle: Cell<Obstacle>,
}

/// The furthest that a search has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    Quota,
    Nodes,
    /// Possibly the nodes that are reserved for another job.
    Reservation,
}

impl Default for Findings {
    fn default() -> Self {
        Self { exposure: Cell::new(FOREVER), obstacle: Cell::new(Obstacle::Quota) }
    }
}

impl Findings {
    pub(super) fn obstacle(&self) -> Obstacle {
        self.obstacle.get()
    }

    pub(super) fn note_exposure(&self, time: Timestamp) {
        self.exposure.set(self.exposure.get().min(time));
    }

    pub(super) fn note_obstacle(&self, obstacle: Obstacle) {
        self.obstacle.set(self.obstacle.get().max(obstacle));
    }
}

impl Searcher {
    pub(super) fn new(candidate: Candidate<'_>, fit: Fit) -> Self {
        let user = (fit == Fit::UserLimit).then_some(candidate.job.user);
        Self { class: *candidate.waiter.class(), choice: candidate.choice, user }
    }
}

impl Failure {
    pub(super) fn is_obsolete(&self, now: Timestamp) -> bool {
        now > self.not_before.max(self.last_used).plus(MAX_DELAY)
    }
}

impl Round<'_> {
    /// Whether an earlier failure rules out a search for now. If time alone can change that, this
    /// asks for a round at that time.
    pub(super) fn has_failed(&mut self, searcher: Searcher, job: JobId) -> bool {
        let Some(failure) = self.memory.failures.get(&searcher) else { return false };
        let is_unchanged =
            failure.inputs.as_ref().is_some_and(|inputs| *inputs == self.inputs(job, inputs.tree));
        let mut next_search = failure.not_before;
        if is_unchanged {
            next_search = next_search.max(failure.exposure);
        }

        let now = self.now;
        self.memory.failures.entry(searcher).and_modify(|failure| failure.last_used = now);
        if now < next_search && next_search < FOREVER {
            self.wake_at(next_search);
        }
        now < next_search
    }

    pub(super) fn note_failure(
        &mut self,
        searcher: Searcher,
        candidate: Candidate<'_>,
        findings: &Findings,
        work: usize,
    ) {
        let class = searcher.class;
        let job = candidate.id();
        let root = candidate.waiter.assignment().root;
        let inputs = match findings.obstacle() {
            // The claim to a turn grows with the time that a job has waited.
            _ if class.is_preemptible => None,
            Obstacle::Quota if searcher.user.is_none() => Some(self.inputs(job, root)),
            Obstacle::Quota | Obstacle::Nodes => Some(self.inputs(job, None)),
            Obstacle::Reservation => None,
        };

        let exposure = findings.exposure.get();
        if exposure < FOREVER {
            self.wake_at(exposure);
        }

        let delay = self.delay(searcher, work);
        let not_before = self.now.plus(delay);
        let failure = Failure { inputs, exposure, not_before, delay, last_used: self.now };
        self.memory.failures.insert(searcher, failure);
    }

    fn delay(&self, searcher: Searcher, work: usize) -> Millis {
        // Many queues can use up a round with cheap searches alone.
        let is_crowded = searcher.class.queue.is_some() && self.work > MAX_WORK / 2;
        if work <= CHEAP_WORK && !is_crowded {
            return Millis(0);
        }
        // Preemptible jobs are in no hurry.
        if searcher.class.is_preemptible {
            return MAX_DELAY;
        }

        let doubled = self.memory.failures.get(&searcher).map_or(0, |earlier| 2 * earlier.delay.0);
        let delay = doubled.max((work / WORK_PER_DELAY) as u64).max(MIN_DELAY.0);
        let limit = MAX_DELAY_PER_HOLDING.0 * self.records.holdings.len() as u64;
        Millis(delay.min(limit)).min(MAX_DELAY)
    }

    fn inputs(&self, job: JobId, tree: Option<QueueId>) -> Inputs {
        let grants = self.grants.iter();
        let grants = grants.filter(|grant| tree.is_none() || grant.claim.assignment.root == tree);
        let grants = grants.map(|grant| grant.job.view.id).collect();
        Inputs { job, tree, version: self.records.holdings.version(tree), grants }
    }
}
