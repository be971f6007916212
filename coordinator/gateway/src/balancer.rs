//! Gives each request of a backend the least busy replica, or a place in a bounded queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::overload::{AdaptiveLimit, Patience};
use crate::refusal::Refusal;

/// The settings of a backend that concern its queue.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rules {
    pub(crate) concurrency: Option<u32>,
    pub(crate) max_queue: usize,
    /// The answer to requests while there is no replica, if they are not to wait for one.
    pub(crate) without_replicas: Option<Refusal>,
}

/// Balances requests over replicas of type `R`, which are compared by identity.
pub(crate) struct Balancer<R>(Mutex<Queue<R>>);

struct Queue<R> {
    rules: Rules,
    slots: Vec<Slot<R>>,
    waiters: VecDeque<Waiter<R>>,
    patience: Patience,
    /// Where the search for a replica starts, so that equally busy ones take turns.
    turn: usize,
}

struct Slot<R> {
    replica: Arc<R>,
    in_flight: u32,
    limit: AdaptiveLimit,
    /// Set after a connection has failed. The replica gets no requests until then, and afterwards
    /// one at a time until it has responded.
    suspended_until: Option<Instant>,
}

struct Waiter<R> {
    arrived: Instant,
    sender: oneshot::Sender<Grant<R>>,
}

type Grant<R> = Result<ReplicaPermit<R>, Refusal>;

/// Where a request enters the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Back,
    /// For a request whose replica has failed, and which has already had its wait.
    Front,
}

/// The result of [`Balancer::acquire`].
pub(crate) enum Admission<R> {
    Granted(ReplicaPermit<R>),
    Queued {
        /// Whether no other request waits.
        is_first: bool,
        grant: oneshot::Receiver<Grant<R>>,
    },
}

/// The right to send one request to a replica, until it is dropped.
pub(crate) struct ReplicaPermit<R> {
    balancer: Arc<Balancer<R>>,
    replica: Arc<R>,
    /// The replica's requests in flight when this one was added.
    depth: u32,
    arrived: Instant,
    /// Whether the replica has responded or failed. Otherwise the request was given up.
    is_settled: bool,
}

impl<R> Default for Balancer<R> {
    fn default() -> Self {
        Self(Mutex::new(Queue {
            rules: Rules::default(),
            slots: Vec::new(),
            waiters: VecDeque::new(),
            patience: Patience::default(),
            turn: 0,
        }))
    }
}

impl<R> Queue<R> {
    fn slot(&mut self, replica: &Arc<R>) -> Option<&mut Slot<R>> {
        self.slots.iter_mut().find(|slot| Arc::ptr_eq(&slot.replica, replica))
    }

    fn lease(
        &mut self,
        balancer: &Arc<Balancer<R>>,
        arrived: Instant,
        now: Instant,
    ) -> Option<ReplicaPermit<R>> {
        let has_room = |slot: &Slot<R>| match slot.suspended_until {
            Some(until) => until <= now && slot.in_flight == 0,
            None => slot.in_flight < self.rules.concurrency.unwrap_or(slot.limit.get()),
        };
        let count = self.slots.len();
        let indexes = (0..count).map(|offset| (self.turn + offset) % count);
        let free = indexes.filter(|index| has_room(&self.slots[*index]));
        let index = free.min_by_key(|index| self.slots[*index].in_flight)?;
        self.turn = index + 1;
        let slot = &mut self.slots[index];
        slot.in_flight += 1;
        Some(ReplicaPermit {
            balancer: Arc::clone(balancer),
            replica: Arc::clone(&slot.replica),
            depth: slot.in_flight,
            arrived,
            is_settled: false,
        })
    }

    fn refusal(&self) -> Option<Refusal> {
        if self.slots.is_empty() { self.rules.without_replicas.clone() } else { None }
    }
}

impl<R> Balancer<R> {
    pub(crate) fn replicas(&self) -> Vec<Arc<R>> {
        self.0.lock().slots.iter().map(|slot| Arc::clone(&slot.replica)).collect()
    }

    pub(crate) fn has_replicas(&self) -> bool {
        !self.0.lock().slots.is_empty()
    }

    /// Returns a replica for a request that neither waits nor counts.
    pub(crate) fn any_replica(&self) -> Option<Arc<R>> {
        let queue = self.0.lock();
        let slot = queue.slots.iter().min_by_key(|slot| (slot.suspended_until, slot.in_flight))?;
        Some(Arc::clone(&slot.replica))
    }

    /// Replaces the rules and the replicas. Those that stay keep their counts.
    pub(crate) fn update(self: &Arc<Self>, rules: Rules, replicas: &[Arc<R>]) {
        self.change(|queue| {
            queue.rules = rules;
            queue.slots.retain(|slot| replicas.iter().any(|new| Arc::ptr_eq(new, &slot.replica)));
            for replica in replicas {
                if queue.slot(replica).is_none() {
                    queue.slots.push(Slot {
                        replica: Arc::clone(replica),
                        in_flight: 0,
                        limit: AdaptiveLimit::default(),
                        suspended_until: None,
                    });
                }
            }
        });
    }

    pub(crate) fn acquire(
        self: &Arc<Self>,
        arrived: Instant,
        place: Place,
    ) -> Result<Admission<R>, Refusal> {
        let mut queue = self.0.lock();
        if (queue.waiters.is_empty() || place == Place::Front)
            && let Some(lease) = queue.lease(self, arrived, Instant::now())
        {
            return Ok(Admission::Granted(lease));
        }
        if let Some(refusal) = queue.refusal() {
            return Err(refusal);
        }
        if place == Place::Back && queue.waiters.len() >= queue.rules.max_queue {
            queue.waiters.retain(|waiter| !waiter.sender.is_closed());
            if queue.waiters.len() >= queue.rules.max_queue {
                return Err(Refusal::QueueFull(queue.waiters.len()));
            }
        }
        let is_first = queue.waiters.iter().all(|waiter| waiter.sender.is_closed());
        let (sender, grant) = oneshot::channel();
        match place {
            Place::Back => queue.waiters.push_back(Waiter { arrived, sender }),
            Place::Front => queue.waiters.push_front(Waiter { arrived, sender }),
        }
        Ok(Admission::Queued { is_first, grant })
    }

    /// Serves the queue after a suspension has ended.
    pub(crate) fn resume(self: &Arc<Self>) {
        self.change(|_| {});
    }

    /// Applies a change, and then answers the waiting requests that can be answered.
    fn change(self: &Arc<Self>, change: impl FnOnce(&mut Queue<R>)) {
        let mut grants = Vec::new();
        let mut queue = self.0.lock();
        change(&mut queue);
        while let Some(waiter) = queue.waiters.pop_front() {
            let now = Instant::now();
            let grant = if waiter.sender.is_closed() {
                continue;
            } else if let Some(refusal) = queue.refusal() {
                Err(refusal)
            } else if queue.patience.is_exhausted(waiter.arrived, now) {
                Err(Refusal::Overloaded)
            } else if let Some(lease) = queue.lease(self, waiter.arrived, now) {
                Ok(lease)
            } else {
                queue.waiters.push_front(waiter);
                break;
            };
            grants.push((waiter.sender, grant));
        }

        if queue.slots.iter().all(|slot| slot.in_flight == 0) {
            queue.patience = Patience::default();
            queue.slots.iter_mut().for_each(|slot| slot.limit.reset());
        }

        // A lease that cannot be delivered is dropped, which takes the lock.
        drop(queue);
        for (sender, grant) in grants {
            let _ = sender.send(grant);
        }
    }
}

impl<R> ReplicaPermit<R> {
    pub(crate) fn replica(&self) -> &Arc<R> {
        &self.replica
    }

    /// Records the start of a response, with its latency if it is a success.
    pub(crate) fn responded(&mut self, latency: Option<Duration>) {
        self.is_settled = true;
        self.balancer.change(|queue| {
            queue.patience.answered();
            let Some(slot) = queue.slot(&self.replica) else { return };
            slot.suspended_until = None;
            if let Some(latency) = latency {
                slot.limit.observe(latency, self.depth);
            }
        });
    }

    /// Records that the replica cannot be reached. Call [`Balancer::resume`] at `until`.
    pub(crate) fn suspend(mut self, until: Instant) {
        self.is_settled = true;
        if let Some(slot) = self.balancer.0.lock().slot(&self.replica) {
            slot.suspended_until = Some(until);
        }
    }
}

impl<R> Drop for ReplicaPermit<R> {
    fn drop(&mut self) {
        self.balancer.change(|queue| {
            let is_wasted = !self.is_settled
                && queue.patience.abandoned(self.arrived.elapsed(), Instant::now());
            if is_wasted {
                queue.slots.iter_mut().for_each(|slot| slot.limit.cut(slot.in_flight));
            }
            if let Some(slot) = queue.slot(&self.replica) {
                slot.in_flight = slot.in_flight.saturating_sub(1);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules() -> Rules {
        Rules { concurrency: Some(2), max_queue: 2, without_replicas: None }
    }

    fn balancer(replicas: &[Arc<char>]) -> Arc<Balancer<char>> {
        let balancer = Arc::new(Balancer::default());
        balancer.update(rules(), replicas);
        balancer
    }

    fn granted(balancer: &Arc<Balancer<char>>) -> ReplicaPermit<char> {
        match balancer.acquire(Instant::now(), Place::Back) {
            Ok(Admission::Granted(lease)) => lease,
            _ => panic!("a replica has room"),
        }
    }

    fn queued(balancer: &Arc<Balancer<char>>) -> oneshot::Receiver<Grant<char>> {
        match balancer.acquire(Instant::now(), Place::Back) {
            Ok(Admission::Queued { grant, .. }) => grant,
            _ => panic!("the request waits"),
        }
    }

    #[test]
    fn the_least_busy_replica_is_chosen_and_the_rest_wait_in_a_bounded_queue() {
        let balancer = balancer(&[Arc::new('a'), Arc::new('b')]);
        let slow = granted(&balancer);
        assert!((0..5).all(|_| granted(&balancer).replica() != slow.replica()));
        let _others = [granted(&balancer), granted(&balancer), granted(&balancer)];
        let given_up = queued(&balancer);
        let mut second = queued(&balancer);
        let refused = balancer.acquire(Instant::now(), Place::Back);
        assert_eq!(refused.err(), Some(Refusal::QueueFull(2)));
        drop(given_up);
        let mut third = queued(&balancer);
        drop(slow);
        let lease = second.try_recv().unwrap().unwrap();
        assert_eq!(**lease.replica(), 'a');
        assert!(third.try_recv().is_err());
    }

    #[test]
    fn requests_wait_for_the_first_replica_unless_it_fails() {
        let balancer = balancer(&[]);
        let mut waiting = queued(&balancer);
        balancer.update(rules(), &[Arc::new('a')]);
        assert!(waiting.try_recv().unwrap().is_ok());
        balancer.update(rules(), &[]);
        let mut waiting = queued(&balancer);
        balancer.update(Rules { without_replicas: Some(Refusal::Retired), ..rules() }, &[]);
        assert_eq!(waiting.try_recv().unwrap().err(), Some(Refusal::Retired));
    }

    #[test]
    fn a_replica_that_failed_gets_one_request_until_it_responds() {
        let balancer = balancer(&[Arc::new('a')]);
        granted(&balancer).suspend(Instant::now());
        let mut trial = granted(&balancer);
        let mut next = queued(&balancer);
        trial.responded(None);
        assert!(next.try_recv().unwrap().is_ok());
    }
}
