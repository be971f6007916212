//! One round of planning.
//!
//! A round serves the jobs for which victims have made room, repairs gangs, and then tries the
//! waiting jobs in [`Order`]. A job starts, preempts others, or reserves its start. Elastic gangs
//! get what is left. All of this is done on the real nodes and quotas, and undone at the end.

mod failures;
mod grounds;
mod holds;
mod nominees;
mod preempt;
mod prices;
mod reserve;
mod resize;
mod rules;
mod search;
mod selection;
mod siblings;

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{
    Action, Demand, JobId, Millis, NodeId, Placement, PreemptionRule, RoleIndex, Slot, Timestamp,
    Wait,
};

use self::failures::{Failure, Searcher};
use self::grounds::Borrowers;
use self::holds::Holds;
use self::reserve::{Blocked, Booking, Reservation};
use self::rules::Standing;
use crate::cluster::{Cluster, Plan, Records};
use crate::holdings::{HoldingId, Resident};
use crate::job::{Job, Waiter};
use crate::nodes::{Mark, Nodes, Shape};
use crate::order::{GroupSummary, Order, Turn, Turns};
use crate::policy::DEFAULT_MIN_RUN_TIME;
use crate::quotas::{Fit, Precedence, QuotaClaim, Quotas, ShareBasis};

/// Limit for the starts of one round. The next round follows at once.
const MAX_STARTS: usize = 512;

/// After this many turns, a round goes on only with the jobs that have room and a few others.
const TURNS_BEFORE_THINNING: usize = 512;
const THINNED_ROUND_INTERVAL: Millis = Millis(1000);

/// What rounds remember. None of it is needed for safety, so a new leader starts without it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Memory {
    pub(crate) turns: Turns,
    bookings: BTreeMap<JobId, Booking>,
    /// Until when each evicted gang keeps its former nodes.
    homes: BTreeMap<JobId, Timestamp>,
    /// The elastic gangs that were told to grow and have not been placed again.
    growing: BTreeSet<JobId>,
    failures: BTreeMap<Searcher, Failure>,
    next_sample: NodeId,
    /// The number of rounds that have tried the waiting jobs.
    rounds: usize,
    /// How many of them there were when a job or a node last changed, or `timer` was due.
    rounds_at_change: usize,
    /// The earliest time for which a turn of a thinned round has asked. Later rounds may skip its
    /// class, and would then not ask again.
    timer: Option<Timestamp>,
}

/// The reservations and turns that rounds have promised to waiting jobs.
#[derive(Debug, Clone, Default)]
pub struct Commitments(pub(crate) Memory);

impl Memory {
    /// What holds for any cluster with the same jobs and nodes.
    pub(crate) fn commitments(&self) -> Commitments {
        let Self { turns, bookings, homes, growing, .. } = self;
        let turns = turns.clone();
        let bookings = bookings.clone();
        let homes = homes.clone();
        let growing = growing.clone();
        Commitments(Self { turns, bookings, homes, growing, ..Self::default() })
    }

    pub(crate) fn note_change(&mut self) {
        self.rounds_at_change = self.rounds;
    }

    /// Forgets a job that no longer waits.
    pub(crate) fn forget(&mut self, job: JobId) {
        self.turns.pinned.remove(&job);
        self.bookings.remove(&job);
        self.homes.remove(&job);
    }

    /// Forgets what refers to the ids of queues and to flavors.
    pub(crate) fn forget_classes(&mut self) {
        self.bookings.clear();
        self.failures.clear();
    }
}

pub(crate) struct Round<'c> {
    pub(crate) now: Timestamp,
    pub(crate) records: &'c Records,
    pub(crate) nodes: &'c mut Nodes,
    pub(crate) quotas: &'c mut Quotas,
    pub(crate) memory: &'c mut Memory,
    mark: Mark,
    min_run_time: Millis,
    grants: Vec<Grant<'c>>,
    /// The first grants, as residents of their nodes.
    granted: BTreeMap<NodeId, Vec<Resident>>,
    listed_grants: usize,
    /// Where the shapes that were tried since the last grant fit, by their ids.
    free_slots: BTreeMap<u64, Option<Vec<Slot>>>,
    /// The actions, except for the starts in `grants`.
    actions: Vec<Action>,
    /// For each job that has got something, what it was last and how many of its grants were
    /// starts.
    served: BTreeMap<JobId, Served>,
    victims: BTreeSet<HoldingId>,
    borrowers: Borrowers,
    /// The rules that an outlook has looked up.
    rules: BTreeMap<Standing, Option<PreemptionRule>>,
    abandoned: Vec<JobId>,
    /// The jobs that did not start and have not been given a reservation yet.
    blocked: Vec<Blocked<'c>>,
    reservations: Vec<Reservation<'c>>,
    holds: Holds<'c>,
    /// Roughly the number of holdings that searches have looked at.
    work: usize,
    wake: Option<Timestamp>,
}

/// Resources that the round has taken for a job.
struct Grant<'c> {
    job: &'c Job,
    shape: &'c Shape,
    claim: QuotaClaim,
    replicas: Vec<(RoleIndex, Slot)>,
    is_start: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Served {
    starts: u32,
    /// Whether room is held for the job while others leave.
    awaits_room: bool,
}

/// A waiting job with one choice of flavors.
#[derive(Clone, Copy)]
struct Candidate<'c> {
    job: &'c Job,
    waiter: &'c Waiter,
    choice: usize,
}

impl<'c> Candidate<'c> {
    fn id(&self) -> JobId {
        self.job.view.id
    }

    fn claim(&self) -> &'c QuotaClaim {
        &self.waiter.claims[self.choice]
    }

    fn shape(&self) -> &'c Shape {
        &self.waiter.shapes[self.choice]
    }
}

/// What became of a job's turn.
enum Outcome {
    Started,
    /// Room is held for the job until other jobs have left.
    AwaitsRoom,
    /// The job would not fit even if nothing else ran.
    Impossible,
    /// The job exceeds a limit of its user or of long jobs, or a job ahead holds that limit.
    UserLimit,
    /// The job would start if it ended before a reservation is due.
    TooLong,
    NoRoom,
}

impl<'c> Round<'c> {
    pub(crate) fn new(cluster: &'c mut Cluster, now: Timestamp) -> Self {
        let Cluster { nodes, quotas, records, memory } = cluster;
        Self {
            now,
            mark: nodes.mark(),
            min_run_time: quotas.config().min_run_time.unwrap_or(DEFAULT_MIN_RUN_TIME),
            records,
            nodes,
            quotas,
            memory,
            grants: Vec::new(),
            granted: BTreeMap::new(),
            listed_grants: 0,
            free_slots: BTreeMap::new(),
            actions: Vec::new(),
            served: BTreeMap::new(),
            victims: BTreeSet::new(),
            borrowers: Borrowers::default(),
            rules: BTreeMap::new(),
            abandoned: Vec::new(),
            blocked: Vec::new(),
            reservations: Vec::new(),
            holds: Holds::default(),
            work: 0,
            wake: None,
        }
    }

    pub(crate) fn run(&mut self) {
        self.drain();
        // A repair does not ask the quotas, so no preemptor may start on the quota of a lost slot.
        let lost = self.claims_of_lost_slots();
        for claim in lost.iter() {
            self.quotas.charge(claim);
        }
        self.serve_nominees();
        for claim in lost.iter() {
            self.quotas.release(claim);
        }
        let repairs = self.repair();
        let is_complete = self.walk_line();
        self.enlarge(repairs, is_complete);
    }

    /// Tries the waiting jobs. Returns false if it stopped at the limit of starts.
    fn walk_line(&mut self) -> bool {
        if self.records.line.groups.is_empty() {
            return true;
        }
        let mut order = self.order();
        let mut is_complete = true;
        let mut turns = 0usize;
        if self.memory.timer.take_if(|timer| *timer <= self.now).is_some() {
            self.memory.note_change();
        }
        self.memory.rounds = self.memory.rounds.wrapping_add(1);
        while let Some(turn) = self.next_turn(&mut order) {
            if self.grants.len() >= MAX_STARTS && self.grants.iter().any(|grant| grant.is_start) {
                self.wake_at(self.now);
                is_complete = false;
                break;
            }
            self.take_turn(&mut order, &turn);
            turns += 1;
            if turns.is_multiple_of(TURNS_BEFORE_THINNING) {
                self.thin_out(&mut order);
            }
        }
        if turns >= TURNS_BEFORE_THINNING {
            self.wake_for_skipped_classes();
        }

        let pinned = std::mem::take(&mut self.memory.turns.pinned);
        self.memory.turns = order.into_turns();
        self.memory.turns.pinned = pinned;
        is_complete
    }

    /// Skips the classes that have no room or cannot get quota, except for a part that rotates, so
    /// that each of them gets to look for victims now and then.
    fn thin_out(&mut self, order: &mut Order<'c>) {
        let records = self.records;
        let parts = self.parts_of_line();
        let part = self.memory.rounds % parts;
        // Only tolerations give a job nodes that it would not have without its queue.
        let depends_on_queue =
            self.quotas.config().flavors.values().any(|flavor| !flavor.tolerations.is_empty());
        let mut has_room = BTreeMap::new();
        order.thin_out(&mut |group| {
            let GroupSummary { number, key, job, .. } = group;
            if number % parts == part || key.is_strict_fifo {
                return true;
            }
            let class = key.class;
            let fits = || {
                let job = &records.jobs[&job];
                let waiter = if depends_on_queue { job.waiter() } else { None };
                let mut shapes =
                    waiter.into_iter().flat_map(|waiter| &waiter.shapes).chain([&job.shape]);
                shapes.any(|shape| self.has_room(shape))
            };
            let key = (class.shape, if depends_on_queue { class.queue } else { None });
            *has_room.entry(key).or_insert_with(fits) && !self.lacks_quota_for_all(group)
        });
    }

    /// The number of thinned rounds in which each class gets a turn.
    fn parts_of_line(&self) -> usize {
        self.records.line.groups.len().div_ceil(TURNS_BEFORE_THINNING)
    }

    /// Asks for rounds until each class has had a turn since the last change or timer.
    fn wake_for_skipped_classes(&mut self) {
        self.wake = self.wake.into_iter().chain(self.memory.timer).min();
        self.memory.timer = self.wake;
        if self.memory.rounds.wrapping_sub(self.memory.rounds_at_change) < self.parts_of_line() {
            self.wake_at(self.now.plus(THINNED_ROUND_INTERVAL));
        }
    }

    pub(crate) fn order(&self) -> Order<'c> {
        let line = &self.records.line;
        let usage = self.records.users.usage(self.now);
        let group_of = |job| {
            let (group, _) = self.records.jobs.get(&job)?.waiter()?.position.keys();
            Some(group)
        };
        Order::new(line, self.now, usage, self.memory.turns.clone(), group_of)
    }

    pub(crate) fn next_turn(&self, order: &mut Order<'c>) -> Option<Turn> {
        order.next(&|job, basis| self.precedence(job, basis))
    }

    fn precedence(&self, job: JobId, basis: ShareBasis) -> Precedence {
        if !self.quotas.config().has_queues() {
            return Precedence::default();
        }
        let claims = self.records.jobs[&job].waiter().into_iter().flat_map(|waiter| &waiter.claims);
        claims.map(|claim| self.quotas.precedence(claim, basis)).min().unwrap_or_default()
    }

    fn take_turn(&mut self, order: &mut Order<'c>, turn: &Turn) {
        let job: &'c Job = &self.records.jobs[&turn.job];
        let Some(waiter) = job.waiter() else { return order.pass(turn) };
        let is_strict_fifo = waiter.position.is_strict_fifo;
        if self.is_satisfied(job) {
            return order.pass(turn);
        }

        let outcome = if self.awaits_room(turn.job) {
            Outcome::AwaitsRoom
        } else {
            self.try_job(job, waiter, turn)
        };

        if matches!(outcome, Outcome::AwaitsRoom) {
            order.count_charge();
        }
        match outcome {
            Outcome::Started => {
                order.count_start(turn, job.user, job.min_weight());
                if self.is_satisfied(job) {
                    order.pass(turn);
                }
            }
            Outcome::Impossible if self.keep_former_nodes(job) || is_strict_fifo => {
                order.pass(turn)
            }
            Outcome::AwaitsRoom if is_strict_fifo => order.skip_class(turn),
            Outcome::AwaitsRoom => order.pass(turn),
            Outcome::UserLimit if is_strict_fifo => order.pass(turn),
            Outcome::UserLimit => order.skip_row(turn),
            Outcome::TooLong => order.skip_longer(turn),
            Outcome::Impossible | Outcome::NoRoom => order.skip_class(turn),
        }
    }

    fn try_job(&mut self, job: &'c Job, waiter: &'c Waiter, turn: &Turn) -> Outcome {
        let mut choices = self.quotas.ranked(&waiter.claims);
        let served = self.served.get(&turn.job).copied();
        if served.is_some() {
            let claims: Vec<_> = (0..waiter.claims.len())
                .map(|choice| self.claim_to_charge(job, waiter, choice))
                .collect();
            choices = self.quotas.ranked(&claims);
        }

        choices.retain(|(choice, _)| self.nodes.could_fit_empty(&waiter.shapes[*choice]));
        if choices.is_empty() {
            return Outcome::Impossible;
        }

        let candidate = |choice| Candidate { job, waiter, choice };
        if choices.iter().all(|(_, fit)| *fit == Fit::UserLimit)
            && choices.iter().any(|(choice, _)| self.preempt(candidate(*choice), turn))
        {
            return Outcome::AwaitsRoom;
        }

        let preferred = candidate(choices[0].0);
        choices.retain(|(_, fit)| *fit != Fit::UserLimit);
        let Some(&first) = choices.first() else {
            self.note_blocked(preferred, turn, Fit::UserLimit);
            return Outcome::UserLimit;
        };

        // The queue may prefer a flavor that needs preemption to one that is free.
        let early = choices.iter().take_while(|(_, fit)| !fit.fits()).count();
        if choices[..early].iter().any(|(choice, _)| self.preempt(candidate(*choice), turn)) {
            return Outcome::AwaitsRoom;
        }

        let mut outcome = Outcome::NoRoom;
        for &(choice, fit) in &choices[early..] {
            if fit.fits() && self.has_room(&waiter.shapes[choice]) {
                if let Some(slots) = self.fit_beside_reservations(candidate(choice), turn) {
                    let slots = self.avoid_siblings(candidate(choice), slots);
                    self.grant(candidate(choice), &slots, true);
                    return Outcome::Started;
                }
                if self.limit_holder(candidate(choice)).is_some() {
                    return Outcome::UserLimit;
                }
                outcome = Outcome::TooLong;
            }
        }

        if choices[early..].iter().any(|(choice, _)| self.preempt(candidate(*choice), turn)) {
            return Outcome::AwaitsRoom;
        }
        let (choice, fit) = choices.iter().copied().find(|(_, fit)| fit.fits()).unwrap_or(first);
        self.note_blocked(candidate(choice), turn, fit);
        outcome
    }

    /// Whether a gang fits if reservations are ignored. Many queues ask this for the same shape.
    fn has_room(&mut self, shape: &Shape) -> bool {
        let nodes = &mut *self.nodes;
        let slots = self.free_slots.entry(shape.id());
        slots.or_insert_with(|| nodes.fit(shape, 0, Timestamp(0))).is_some()
    }

    /// An array counts as one job toward its user's limit, however many of its indexes start.
    fn claim_to_charge(&self, job: &Job, waiter: &Waiter, choice: usize) -> QuotaClaim {
        let claim = &waiter.claims[choice];
        if self.served.get(&job.view.id).is_some_and(|served| served.starts > 0) {
            self.quotas.part(claim, &job.request([RoleIndex(0)].into_iter()))
        } else {
            claim.clone()
        }
    }

    /// Takes slots and quota for a waiting job, which starts or awaits the room.
    fn grant(&mut self, candidate: Candidate<'c>, slots: &[Slot], is_start: bool) {
        let Candidate { job, waiter, choice } = candidate;
        let shape = candidate.shape();
        let claim = self.claim_to_charge(job, waiter, choice);
        self.push_grant(Grant { job, shape, claim, replicas: by_role(shape, slots), is_start });
        let served = self.served.entry(candidate.id()).or_default();
        *served = Served { starts: served.starts + u32::from(is_start), awaits_room: !is_start };
    }

    fn push_grant(&mut self, grant: Grant<'c>) {
        grant.replicas.iter().for_each(|(role, slot)| self.nodes.take(grant.shape, *role, *slot));
        self.quotas.charge(&grant.claim);
        self.grants.push(grant);
        self.free_slots.clear();
    }

    /// Whether the round has started all that the job asks for.
    pub(crate) fn is_satisfied(&self, job: &Job) -> bool {
        let wanted = if let Demand::Replicas(count) = job.view.demand { count } else { 1 };
        self.served.get(&job.view.id).is_some_and(|served| served.starts >= wanted)
    }

    pub(crate) fn awaits_room(&self, job: JobId) -> bool {
        self.served.get(&job).is_some_and(|served| served.awaits_room)
    }

    /// Why a job that has room and quota does not start, if a reservation is the reason.
    pub(crate) fn obstacle(&mut self, job: &'c Job, choice: usize) -> Option<Wait> {
        self.reservation_in_the_way(Candidate { job, waiter: job.waiter()?, choice })
    }

    fn wake_at(&mut self, time: Timestamp) {
        self.wake = Some(self.wake.map_or(time, |wake| wake.min(time)));
    }

    /// The actions of the round. Repairs come first, and preemptions after the starts.
    pub(crate) fn plan(&mut self) -> Plan {
        let (mut actions, later): (Vec<Action>, Vec<Action>) = std::mem::take(&mut self.actions)
            .into_iter()
            .partition(|action| matches!(action, Action::Rebind(_) | Action::Requeue { .. }));
        let mut extensions: BTreeMap<JobId, Vec<Placement>> = BTreeMap::new();
        for grant in self.grants.iter().filter(|grant| grant.is_start) {
            let view = &grant.job.view;
            let slots = grant.replicas.iter().map(|(_, slot)| *slot);
            let placement = || Placement {
                job: view.id,
                attempt: view.attempt,
                slots: Vec::new(),
                admission: self.quotas.admission(&grant.claim),
            };
            if grant.job.is_array {
                let next = Placement { slots: slots.collect(), ..placement() };
                let earlier = extensions.entry(view.id).or_default();
                match earlier.iter_mut().find(|other| other.admission == next.admission) {
                    Some(other) => other.slots.extend(next.slots),
                    None => earlier.push(next),
                }
            } else {
                actions.push(Action::Bind(Placement { slots: slots.collect(), ..placement() }));
            }
        }
        actions.extend(extensions.into_values().flatten().map(Action::Extend));
        actions.extend(later);
        Plan { actions, wake: self.wake }
    }

    /// Undoes the round. Returns the jobs whose nominations cannot come true.
    pub(crate) fn finish(self) -> Vec<JobId> {
        self.nodes.undo(self.mark);
        self.grants.iter().for_each(|grant| self.quotas.release(&grant.claim));
        let now = self.now;
        self.memory.failures.retain(|_, failure| !failure.is_obsolete(now));
        self.abandoned
    }
}

fn by_role(shape: &Shape, slots: &[Slot]) -> Vec<(RoleIndex, Slot)> {
    slots.iter().enumerate().map(|(rank, slot)| (shape.role_of(rank), *slot)).collect()
}
