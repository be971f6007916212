//! Reserves the start of jobs that do not fit yet, so that later jobs cannot delay them.
//!
//! A reservation holds only what is free now and needed when it is due, and only against jobs that
//! would still run then. It is computed when the first later job could start, which on a full
//! cluster is rare.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{JobId, Millis, NodeId, Resources, Slot, Timestamp, Wait};

use super::grounds::Grounds;
use super::search::{Offer, Price, Pricing, WIDENING};
use super::{Candidate, Round};
use crate::holdings::{Grip, Holding, Tier};
use crate::job::Job;
use crate::nodes::{FOREVER, Nodes, Shape};
use crate::order::{Lane, Turn, TurnPriority};
use crate::policy::{MIN_GUESSED_RUN_TIME, OVERDUE_AFTER, PATIENCE};
use crate::quotas::Fit;

/// Limit for the reservations of nodes, and for the jobs that are considered for them.
const MAX_RESERVATIONS: usize = 8;
const MAX_BLOCKED: usize = 256;

/// With more holdings than this, a job looks for better nodes only once in [`RENEWAL_INTERVAL`].
const FEW_HOLDINGS: usize = 1024;
pub(super) const RENEWAL_INTERVAL: Millis = Millis(60_000);

/// When a job is expected to fit.
#[derive(Debug, Clone, Copy)]
pub(super) struct Due {
    pub(super) time: Timestamp,
    /// Whether it depends on a job without a time limit.
    pub(super) is_guess: bool,
}

/// What a job's reservation is remembered by between rounds.
#[derive(Debug, Clone)]
pub(super) struct Booking {
    pub(super) due: Due,
    /// Empty if the job waits for quota or for a limit.
    pub(super) nodes: BTreeSet<NodeId>,
    pub(super) renew_at: Timestamp,
}

#[derive(Clone, Copy)]
pub(super) struct Blocked<'c> {
    candidate: Candidate<'c>,
    turn: Turn,
}

pub(super) struct Reservation<'c> {
    job: JobId,
    /// `None` for an evicted gang that keeps its former nodes.
    holder: Option<Blocked<'c>>,
    due: Due,
    amounts: BTreeMap<NodeId, Resources>,
    /// Whether the amounts are withheld. Until then, jobs of equal turn priority may overtake.
    is_binding: bool,
}

impl<'c> Round<'c> {
    pub(super) fn note_blocked(&mut self, candidate: Candidate<'c>, turn: &Turn, fit: Fit) {
        self.hold_for(candidate, turn, fit);
        if fit.fits() && self.blocked.len() < MAX_BLOCKED {
            self.blocked.push(Blocked { candidate, turn: *turn });
        }
    }

    /// Finds slots that delay no reservation, for a job that has room.
    pub(super) fn fit_beside_reservations(
        &mut self,
        candidate: Candidate<'c>,
        turn: &Turn,
    ) -> Option<Vec<Slot>> {
        self.reserve_for_blocked(Some(turn.turn_priority));
        let until = self.until(candidate);
        if self.quota_holder(candidate, until).is_some() {
            return None;
        }
        let slots = self.free_slots.get(&candidate.shape().id())?.as_ref()?;
        if slots.iter().any(|slot| self.is_reserved(slot.node, until)) {
            self.nodes.fit(candidate.shape(), 0, until)
        } else {
            Some(slots.clone())
        }
    }

    pub(super) fn reservation_in_the_way(&mut self, candidate: Candidate<'c>) -> Option<Wait> {
        let until = self.until(candidate);
        let (job, due) = self.quota_holder(candidate, until).or_else(|| {
            let others = self.reservations.iter().filter(|other| other.job != candidate.id());
            let mut binding = others.filter(|other| other.is_binding && other.due.time < until);
            let in_the_way = binding.find(|other| {
                other.amounts.keys().any(|node| self.nodes.can_use(candidate.shape(), *node))
            });
            in_the_way.map(|other| (other.job, other.due))
        })?;
        // In whole minutes, so that the message rarely changes.
        let gap = Millis(due.time.since(self.now).0 / 60_000 * 60_000);
        Some(Wait::Reserved { job, gap: (gap.0 > 0).then_some(gap) })
    }

    /// When a job's reservation is due, if time limits tell.
    pub(crate) fn reserved_start(&self, job: JobId) -> Option<Timestamp> {
        let mut reservations = self.reservations.iter();
        let own = reservations.find(|own| own.job == job && own.holder.is_some())?;
        (!own.due.is_guess).then_some(own.due.time)
    }

    pub(super) fn due_on_nodes(&self, job: JobId) -> Option<Due> {
        self.reservations.iter().find(|own| own.job == job).map(|own| own.due)
    }

    pub(super) fn is_reserved(&self, node: NodeId, until: Timestamp) -> bool {
        self.reservations.iter().any(|reservation| {
            reservation.is_binding
                && reservation.due.time < until
                && reservation.amounts.contains_key(&node)
        })
    }

    /// Until when a job that starts now can be in the way of the jobs ahead of it.
    pub(super) fn until(&self, candidate: Candidate<'_>) -> Timestamp {
        let assignment = candidate.waiter.assignment();
        let end = candidate.job.end(assignment, self.now);
        let tier = Tier {
            grip: Grip::Preemptible,
            queue: assignment.queue,
            priority: assignment.priority,
        };
        let reservers = self.reservations.iter().filter(|reservation| reservation.is_binding);
        let reservers = reservers.filter_map(|reservation| reservation.holder);
        let of_queue = assignment.queue.and_then(|queue| self.holds.first_of(queue));
        let mut holders = reservers.map(|held| held.candidate).chain(of_queue);
        if candidate.waiter.class().is_preemptible
            && holders.all(|holder| self.surely_gives_way(holder, &tier))
        {
            return end.min(self.now.plus(self.min_run_time.max(Millis(1))));
        }
        end
    }

    /// Gives reservations to the jobs that have not started so far, because another job is about to
    /// overtake them. Optional replicas have no turn priority.
    pub(super) fn reserve_for_blocked(&mut self, overtaker: Option<TurnPriority>) {
        for blocked in std::mem::take(&mut self.blocked) {
            if self.reservations.len() < MAX_RESERVATIONS && self.deserves_reservation(blocked) {
                self.reserve(blocked);
            }
        }
        for reservation in self.reservations.iter_mut().filter(|reserved| !reserved.is_binding) {
            let Some(Blocked { candidate, turn }) = reservation.holder else { continue };
            if overtaker.is_none_or(|overtaker| overtaker.outranked_by(turn.turn_priority))
                || candidate.job.view.attempt.0 > 0 && !candidate.job.is_array
                || !reservation.due.is_guess
                || has_lost_patience(candidate, reservation.due, self.now)
            {
                reservation.bind(self.nodes);
            }
        }
    }

    /// Of the jobs that compete for some nodes, only the first gets a reservation. If its start is
    /// unknown and may never come, overdue jobs behind it get other nodes.
    fn deserves_reservation(&mut self, blocked: Blocked<'c>) -> bool {
        let candidate = blocked.candidate;
        let is_overdue = self.is_overdue(candidate);
        self.reservations.iter().all(|other| {
            other.job != candidate.id()
                && (is_overdue && other.due.is_guess
                    || !other
                        .amounts
                        .keys()
                        .any(|node| self.nodes.can_use(candidate.shape(), *node)))
        })
    }

    fn reserve(&mut self, blocked: Blocked<'c>) {
        let Blocked { candidate, turn } = blocked;
        let job = candidate.id();
        let shape = candidate.shape();
        self.list_grants();

        let pricing: Pricing<'_, 'c> = &|round, holding| round.price_of_wait(candidate, holding);
        let booking =
            self.memory.bookings.remove(&job).filter(|booking| booking.renew_at > self.now);
        let kept = booking.and_then(|Booking { nodes, renew_at, .. }| {
            let nodes: Vec<NodeId> = nodes.into_iter().collect();
            Some((self.earliest_room(candidate, &nodes, pricing)?, renew_at))
        });

        let renewed = || {
            let (mut ranked, _) = self.rank_nodes(shape, None, pricing);
            ranked.retain(|node| !self.is_reserved(*node, FOREVER));
            let (due, amounts) = self.earliest_room(candidate, &ranked, pricing)?;
            // Guesses change as jobs come and go. A job that followed them would never let a node
            // drain, so it keeps its nodes for as long as it has waited.
            let interval = if due.is_guess {
                candidate.waiter.waited(self.now).max(PATIENCE)
            } else if self.records.holdings.len() > FEW_HOLDINGS {
                RENEWAL_INTERVAL
            } else {
                Millis(0)
            };
            Some(((due, amounts), self.now.plus(interval)))
        };

        let Some(((due, amounts), renew_at)) = kept.or_else(renewed) else { return };
        let nodes = amounts.keys().copied().collect();
        self.memory.bookings.insert(job, Booking { due, nodes, renew_at });
        if turn.lane == Lane::Overdue {
            self.memory.turns.pinned.insert(job);
        }

        let holder = Some(blocked);
        self.reservations.push(Reservation { job, holder, due, amounts, is_binding: false });
    }

    /// The rank is the time at which the holding is gone, and the loss is 1 if that is a guess. A
    /// service has no price: resources that were kept idle until it ends might stay idle for ever.
    pub(super) fn price_of_wait(
        &self,
        candidate: Candidate<'_>,
        holding: &Holding,
    ) -> Option<Price> {
        let mut end = holding.end;
        if self.is_leaving(holding) {
            end = self.now;
        } else if holding.id.job != candidate.id()
            && self.surely_gives_way(candidate, &holding.tier)
        {
            end = end.min(holding.since.plus(self.min_run_time));
        }
        if self.takes_turns(candidate, &holding.tier) {
            end = end.min(self.exposed_from(candidate, holding, Grounds::Turn).unwrap_or(FOREVER));
        }
        if end == FOREVER {
            let remaining = self.now.since(holding.since).max(MIN_GUESSED_RUN_TIME);
            return (!holding.is_service)
                .then(|| Price { rank: self.now.plus(remaining).0, loss: 1 });
        }
        Some(Price { rank: end.max(self.now).0, loss: 0 })
    }

    /// Returns when a job fits at the earliest, and what it then needs of what is free now.
    fn earliest_room(
        &mut self,
        candidate: Candidate<'c>,
        ranked: &[NodeId],
        pricing: Pricing<'_, 'c>,
    ) -> Option<(Due, BTreeMap<NodeId, Resources>)> {
        let shape = candidate.shape();
        let mut width = Self::first_width(shape);
        loop {
            let (mut offers, has_more) = self.offers_on(shape, ranked, width, pricing);
            offers.sort_unstable_by_key(Offer::key);
            let mark = self.nodes.mark();
            let last = offers.iter().position(|offer| {
                self.change_slots(offer.holding.id, Nodes::release);
                self.nodes.fits(shape, FOREVER)
            });
            let slots = last.and_then(|_| self.nodes.fit(shape, 0, FOREVER)).unwrap_or_default();
            let is_guess =
                last.is_some_and(|last| self.needs_guesses(shape, &slots, &offers[..=last]));

            self.nodes.take_gang(shape, &slots);
            let nodes: BTreeSet<NodeId> = slots.iter().map(|slot| slot.node).collect();
            let spare: Vec<Resources> = nodes.iter().map(|node| self.nodes.free(*node)).collect();
            self.nodes.undo(mark);
            if let Some(last) = last {
                let due = Due { time: Timestamp(offers[last].price.rank), is_guess };
                let needed = |(node, spare)| (node, self.nodes.free(node).saturating_sub(&spare));
                return Some((due, nodes.iter().copied().zip(spare).map(needed).collect()));
            }

            if !has_more {
                return None;
            }
            width *= WIDENING;
        }
    }

    /// Whether a job has room once all has gone that ends or that it may preempt. Only services
    /// stay.
    pub(super) fn can_get_nodes(&mut self, candidate: Candidate<'c>) -> bool {
        let shape = candidate.shape();
        if !self.records.holdings.has_services() || self.has_room(shape) {
            return true;
        }

        self.list_grants();
        let pricing: Pricing<'_, 'c> = &|round, holding| {
            let may_leave = round.price_of_wait(candidate, holding).is_some()
                || round.may_give_way(candidate, &holding.tier);
            may_leave.then(Price::default)
        };
        let (ranked, _) = self.rank_nodes(shape, None, pricing);
        let mut width = Self::first_width(shape);
        loop {
            let (offers, has_more) = self.offers_on(shape, &ranked, width, pricing);
            let mark = self.nodes.mark();
            for offer in &offers {
                self.change_slots(offer.holding.id, Nodes::release);
            }
            // Reservations end, so they are ignored.
            let fits = self.nodes.fits(shape, Timestamp(0));
            self.nodes.undo(mark);
            if fits || !has_more {
                return fits;
            }
            width *= WIDENING;
        }
    }

    /// Whether the slots depend on the end of a job without a time limit. Otherwise, these jobs
    /// stay.
    fn needs_guesses(&mut self, shape: &Shape, slots: &[Slot], released: &[Offer]) -> bool {
        let mut guesses = released.iter().filter(|offer| offer.price.loss > 0).peekable();
        if guesses.peek().is_none() {
            return false;
        }
        let mark = self.nodes.mark();
        guesses.for_each(|offer| self.change_slots(offer.holding.id, Nodes::take));
        let is_needed = !self.nodes.slots_fit(shape, slots, FOREVER);
        if is_needed {
            self.nodes.undo(mark)
        } else {
            self.nodes.keep(mark)
        }
        is_needed
    }

    /// Keeps its former nodes for a gang that cannot be placed because some of them are closed, as
    /// during a reboot. Returns whether the gang has any.
    pub(super) fn keep_former_nodes(&mut self, job: &'c Job) -> bool {
        if job.former.is_empty() {
            return false;
        }
        let time = *self.memory.homes.entry(job.view.id).or_insert_with(|| {
            let shape = job.waiter().map_or(&job.shape, |waiter| &waiter.shapes[0]);
            let may_return = matches!(self.nodes.misfit(shape), Wait::NodesUnavailable { .. });
            if may_return { self.now.plus(PATIENCE) } else { self.now }
        });
        if time > self.now
            && job.former.iter().all(|replica| self.nodes.labels(replica.slot.node).is_some())
        {
            let mut amounts: BTreeMap<NodeId, Resources> = BTreeMap::new();
            for replica in &job.former {
                let Some(role) = job.shape.roles().get(replica.role.0) else { continue };
                amounts.entry(replica.slot.node).or_default().add(&role.request);
            }
            let due = Due { time, is_guess: false };
            let mut reservation =
                Reservation { job: job.view.id, holder: None, due, amounts, is_binding: false };
            reservation.bind(self.nodes);
            self.reservations.push(reservation);
            self.wake_at(time);
        }
        true
    }
}

impl Reservation<'_> {
    fn bind(&mut self, nodes: &mut Nodes) {
        self.is_binding = true;
        self.amounts
            .iter()
            .for_each(|(node, amounts)| nodes.withhold(*node, amounts, self.due.time));
    }
}

/// Whether resources should stay idle for a job whose start is only a guess. The further away it
/// seems, the longer others may overtake.
pub(super) fn has_lost_patience(candidate: Candidate<'_>, due: Due, now: Timestamp) -> bool {
    candidate.waiter.waited(now) >= Millis(due.time.since(now).0 / 2).clamp(PATIENCE, OVERDUE_AFTER)
}
