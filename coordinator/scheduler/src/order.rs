//! The order in which a round tries the waiting jobs.
//!
//! Each queue offers its best job: by priority, then by its user's recent usage, then by age. The
//! quotas decide between these offers before their priorities do. Overdue jobs also stand in a
//! second lane, by age alone, which gets a few turns whenever one of them has been overtaken.
//!
//! Every start changes the order, so it is a heap of queues, over heaps of groups, over heaps of
//! rows. A key that can only get worse is brought up to date when it reaches the top. The
//! first keys of a round come from the [`Front`] that each group keeps between rounds.

mod offers;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Bound;

use muster_model::{JobId, Millis, Timestamp};

use self::offers::{COMMON_BAND, Offer, Offers, Seat};
use crate::line::{Entry, Front, GroupKey, Line, Row, Seniority};
use crate::policy::{MAX_WAIT_FOR_TURNS, OVERDUE_AFTER, OVERDUE_TURNS};
use crate::quotas::{Precedence, ShareBasis};
use crate::users::{UserId, usage_of_start};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    Fair,
    Overdue,
}

/// What the order remembers between rounds.
#[derive(Debug, Clone, Default)]
pub(crate) struct Turns {
    /// How many overdue jobs go first now.
    owed: u32,
    /// See [`Seniority::Pinned`].
    pub(crate) pinned: BTreeSet<JobId>,
}

/// Jobs of a better turn priority always go first, however long the others have waited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TurnPriority {
    precedence: Precedence,
    priority: Reverse<i32>,
    deference: Deference,
}

impl TurnPriority {
    pub(crate) fn outranked_by(self, other: Self) -> bool {
        other.priority < self.priority
    }
}

/// How far a job stands back among those of its priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Deference {
    None,
    Preemptible,
    /// A preemptible job that has had a turn, and has not waited for very long.
    HadTurn,
}

/// The job to try next.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Turn {
    pub(crate) job: JobId,
    pub(crate) lane: Lane,
    pub(crate) turn_priority: TurnPriority,
    /// Whether an overdue job of the same turn priority would otherwise be next.
    overtakes: bool,
    queue: usize,
    group: usize,
    row: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    priority: Reverse<i32>,
    deference: Deference,
    seniority: Seniority,
    usage: u64,
    place: Timestamp,
    job: JobId,
}

/// The jobs of one class, or of a StrictFIFO queue.
#[derive(Clone, Copy)]
pub(crate) struct GroupSummary<'l> {
    pub(crate) number: usize,
    pub(crate) key: &'l GroupKey,
    pub(crate) front: &'l Front,
    /// Any of the jobs.
    pub(crate) job: JobId,
}

/// Keys with the indexes of their owners, the smallest first.
type Heap<K> = BinaryHeap<Reverse<(K, usize)>>;

/// How often a group's rows are scanned for the best one before they are put into a heap.
const SCANS_BEFORE_SORTING: u32 = 4;

const LANES: [Lane; 2] = [Lane::Fair, Lane::Overdue];

/// Gives the precedence of a waiting job. It may only get worse during a round.
pub(crate) type Ranking<'r> = &'r dyn Fn(JobId, ShareBasis) -> Precedence;

pub(crate) struct Order<'l> {
    lanes: [Offers; 2],
    /// The queues of each band, by the index of their seats.
    bands: Vec<Vec<usize>>,
    queues: Vec<Queue>,
    groups: Vec<Group<'l>>,
    /// The queues whose offers may have become better.
    changed: Vec<usize>,
    /// How often the round has charged quota, which can make any offer worse.
    charges: usize,
    scale: Scale,
}

struct Queue {
    groups: [Heap<Key>; 2],
    /// The user of all its jobs, if they have the same one.
    only_user: Option<UserId>,
    /// If they have several, the user of its offer in the fair lane.
    next_user: Option<UserId>,
    seat: Seat,
    offers: [Option<Offer>; 2],
    /// The offers before [`defer_to_pinned`] has adjusted them.
    own_offers: [Option<Offer>; 2],
    /// The number of charges for which the offers are valid.
    valid_for: Option<usize>,
}

struct Group<'l> {
    key: &'l GroupKey,
    rows: &'l [Row],
    front: &'l Front,
    /// Whether any of its jobs is pinned.
    has_pinned: bool,
    /// The next job of the rows whose first job has been passed or skipped.
    heads: BTreeMap<usize, Option<&'l Entry>>,
    lanes: [GroupLane; 2],
}

/// Most groups are skipped after their best job, so the rows are only sorted once a few were
/// needed.
#[derive(Default)]
struct GroupLane {
    /// The key and the row of the next job, as they were last found.
    best: Option<(Key, usize)>,
    heap: Heap<Key>,
    scans: u32,
    /// Rows with at least this time limit are skipped.
    skipped_from: Option<Millis>,
}

/// What keys are computed from.
struct Scale {
    now: Timestamp,
    usage: Vec<u64>,
    turns: Turns,
}

impl<'l> Order<'l> {
    /// `group_of` gives the group of a job that waits in line.
    pub(crate) fn new(
        line: &'l Line,
        now: Timestamp,
        usage: Vec<u64>,
        turns: Turns,
        group_of: impl Fn(JobId) -> Option<GroupKey>,
    ) -> Self {
        let with_pinned: BTreeSet<_> = turns.pinned.iter().copied().filter_map(group_of).collect();
        let mut with_pinned = with_pinned.iter().peekable();

        let scale = Scale { now, usage, turns };
        let mut groups: Vec<Group<'l>> = Vec::with_capacity(line.groups.len());
        let mut queues: Vec<Queue> = Vec::new();
        for (key, jobs) in &line.groups {
            let mut group = Group {
                key,
                rows: &jobs.rows,
                front: jobs.front(),
                has_pinned: with_pinned.next_if_eq(&key).is_some(),
                heads: BTreeMap::new(),
                lanes: Default::default(),
            };
            if groups.last().is_none_or(|last| last.key.class.queue != key.class.queue) {
                queues.push(Queue::new(group.only_user()));
            }
            if let Some(queue) = queues.last_mut() {
                queue.only_user.take_if(|user| Some(*user) != group.only_user());
                for (heap, lane) in queue.groups.iter_mut().zip(LANES) {
                    heap.extend(group.open(lane, &scale).map(|key| Reverse((key, groups.len()))));
                }
            }
            groups.push(group);
        }

        let bands = assign_seats(&mut queues, scale.usage.len());
        let lanes = [Offers::new(bands.len()), Offers::new(1)];
        let changed = (0..queues.len()).collect();
        Self { lanes, bands, queues, groups, changed, charges: 0, scale }
    }

    /// Returns the same turn until the job is passed or skipped, or the order changes.
    pub(crate) fn next(&mut self, ranking: Ranking<'_>) -> Option<Turn> {
        while let Some(index) = self.changed.pop() {
            let queue = &mut self.queues[index];
            queue.refresh(&mut self.groups, &self.scale, ranking, self.charges);
            let seats = [queue.seat, Seat { band: COMMON_BAND, index }];
            for ((lane, seat), offer) in self.lanes.iter_mut().zip(seats).zip(queue.offers) {
                if let Some(offer) = offer {
                    lane.update(seat, offer);
                }
            }
        }

        match LANES.map(|lane| self.first(lane, ranking)) {
            [Some(fair), Some(overdue)] if fair.turn_priority == overdue.turn_priority => {
                let is_pinned = |turn: &Turn| self.scale.turns.pinned.contains(&turn.job);
                if self.scale.turns.owed > 0 || is_pinned(&overdue) {
                    return Some(overdue);
                }
                Some(Turn { overtakes: fair.job != overdue.job, ..fair })
            }
            turns => turns.into_iter().flatten().min_by_key(|turn| turn.turn_priority),
        }
    }

    fn first(&mut self, lane: Lane, ranking: Ranking<'_>) -> Option<Turn> {
        let Self { lanes, bands, queues, groups, charges, scale, .. } = self;
        // Usage does not count in the overdue lane, so it has a single band.
        let queue_at = |seat: Seat| match lane {
            Lane::Fair => bands[seat.band][seat.index],
            Lane::Overdue => seat.index,
        };
        let seat = lanes[lane as usize].best(|seat| {
            let queue = &mut queues[queue_at(seat)];
            if queue.valid_for != Some(*charges) {
                queue.refresh(groups, scale, ranking, *charges);
            }
            queue.offers[lane as usize]
        })?;

        let queue = queue_at(seat);
        let Offer { precedence, key } = queues[queue].offers[lane as usize]?;
        let (group, row) = queues[queue].next_row(groups, lane)?;
        let Key { priority, deference, job, .. } = key;
        let turn_priority = TurnPriority { precedence, priority, deference };
        Some(Turn { job, lane, turn_priority, overtakes: false, queue, group, row })
    }

    /// Notes that the round has charged quota for a job.
    pub(crate) fn count_charge(&mut self) {
        self.charges += 1;
    }

    /// Counts the start of a job, or of one index of an array.
    pub(crate) fn count_start(&mut self, turn: &Turn, user: UserId, weight: u64) {
        let Scale { usage, turns, .. } = &mut self.scale;
        usage[user.0] = usage[user.0].saturating_add(usage_of_start(weight));
        if turn.overtakes {
            turns.owed = OVERDUE_TURNS;
        } else if turn.lane == Lane::Overdue {
            turns.owed = turns.owed.saturating_sub(1);
        }

        self.count_charge();
        // Another user's job may be next in these queues now, and it may need to borrow less.
        let common = self.bands[COMMON_BAND].iter();
        self.changed.extend(common.filter(|queue| self.queues[**queue].next_user == Some(user)));
    }

    /// Goes on to the job behind this one.
    pub(crate) fn pass(&mut self, turn: &Turn) {
        self.changed.push(turn.queue);
        let group = &mut self.groups[turn.group];
        let rest = &group.rows[turn.row].rest;
        let behind =
            |head| rest.range::<Entry, _>((Bound::Excluded(head), Bound::Unbounded)).next();
        let before = LANES.map(|lane| group.key_of(turn.row, lane, &self.scale));
        group.heads.insert(turn.row, group.head(turn.row).and_then(behind));

        // The job behind can have the better key, for example if it has waited for longer.
        for (lane, before) in LANES.into_iter().zip(before) {
            if let Some(key) = group.key_of(turn.row, lane, &self.scale)
                && before.is_none_or(|before| key < before)
            {
                let rows = &mut group.lanes[lane as usize];
                *rows = GroupLane { skipped_from: rows.skipped_from, ..GroupLane::default() };
                self.queues[turn.queue].groups[lane as usize].push(Reverse((key, turn.group)));
            }
        }
    }

    /// Skips the job and those of its class, user and time limit.
    pub(crate) fn skip_row(&mut self, turn: &Turn) {
        self.changed.push(turn.queue);
        self.groups[turn.group].heads.insert(turn.row, None);
    }

    /// Skips the jobs of the class whose time limit is at least as long as this job's.
    pub(crate) fn skip_longer(&mut self, turn: &Turn) {
        self.skip_from(turn, self.groups[turn.group].rows[turn.row].key.time_limit);
    }

    /// Skips all jobs of the class.
    pub(crate) fn skip_class(&mut self, turn: &Turn) {
        self.skip_from(turn, Millis(0));
    }

    /// The failure of a job in the fair lane leaves the overdue jobs of its class their try,
    /// because they have more rights.
    fn skip_from(&mut self, turn: &Turn, time_limit: Millis) {
        self.changed.push(turn.queue);
        let group = &mut self.groups[turn.group];
        if turn.lane == Lane::Fair && group.key_of(turn.row, Lane::Overdue, &self.scale).is_some() {
            group.heads.insert(turn.row, None);
        }
        for lane in &mut group.lanes[..=turn.lane as usize] {
            lane.skipped_from =
                Some(lane.skipped_from.map_or(time_limit, |from| from.min(time_limit)));
        }
    }

    /// Skips the groups that `keep` rejects, except for the next of each queue.
    pub(crate) fn thin_out(&mut self, keep: &mut dyn FnMut(GroupSummary<'_>) -> bool) {
        let mut verdicts = vec![None; self.groups.len()];
        for heap in self.queues.iter_mut().flat_map(|queue| &mut queue.groups) {
            let next = heap.peek().map(|Reverse((_, group))| *group);
            heap.retain(|&Reverse((Key { job, .. }, number))| {
                let Group { key, front, .. } = self.groups[number];
                let summary = GroupSummary { number, key, front, job };
                Some(number) == next || *verdicts[number].get_or_insert_with(|| keep(summary))
            });
        }
    }

    pub(crate) fn into_turns(self) -> Turns {
        self.scale.turns
    }
}

/// Gives a band to each user who is the only one in several queues. Returns the queues of each
/// band.
fn assign_seats(queues: &mut [Queue], users: usize) -> Vec<Vec<usize>> {
    let mut queues_of_user = vec![0usize; users];
    for user in queues.iter().filter_map(|queue| queue.only_user) {
        queues_of_user[user.0] += 1;
    }

    let mut bands = vec![Vec::new()];
    let mut band_of_user = BTreeMap::new();
    for (index, queue) in queues.iter_mut().enumerate() {
        let band = match queue.only_user.filter(|user| queues_of_user[user.0] > 1) {
            Some(user) => *band_of_user.entry(user).or_insert_with(|| {
                bands.push(Vec::new());
                bands.len() - 1
            }),
            None => COMMON_BAND,
        };
        queue.seat = Seat { band, index: bands[band].len() };
        bands[band].push(index);
    }
    bands
}

impl Queue {
    fn new(only_user: Option<UserId>) -> Self {
        Self {
            groups: Default::default(),
            only_user,
            next_user: None,
            seat: Seat { band: COMMON_BAND, index: 0 },
            offers: [None; 2],
            own_offers: [None; 2],
            valid_for: None,
        }
    }

    fn refresh(
        &mut self,
        groups: &mut [Group<'_>],
        scale: &Scale,
        ranking: Ranking<'_>,
        charges: usize,
    ) {
        // Only a charge changes the precedence of a job.
        if self.valid_for.replace(charges) != Some(charges) {
            self.own_offers = [None; 2];
        }
        for lane in LANES {
            let heap = &mut self.groups[lane as usize];
            let best = settle(heap, |group| groups[group].first(lane, scale));
            let offer = &mut self.own_offers[lane as usize];
            let known = offer.filter(|offer| best.is_some_and(|(key, _)| key == offer.key));
            *offer = known.or_else(|| best.map(|(key, _)| offer_for(key, ranking)));
        }

        self.offers = defer_to_pinned(self.own_offers);
        if self.only_user.is_none() {
            let next = self.next_row(groups, Lane::Fair);
            self.next_user = next.and_then(|(group, row)| groups[group].rows[row].key.user);
        }
    }

    /// The group and the row of the queue's offer.
    fn next_row(&self, groups: &[Group<'_>], lane: Lane) -> Option<(usize, usize)> {
        let Reverse((_, group)) = *self.groups[lane as usize].peek()?;
        let (_, row) = groups[group].lanes[lane as usize].best?;
        Some((group, row))
    }
}

fn offer_for(key: Key, ranking: Ranking<'_>) -> Offer {
    let is_pinned = key.seniority == Seniority::Pinned;
    let basis = if is_pinned { ShareBasis::WithoutJob } else { ShareBasis::WithJob };
    Offer { precedence: ranking(key.job, basis), key }
}

/// Only priority lets a job pass a pinned one of its queue. Otherwise, small jobs would always go
/// first because they borrow less.
fn defer_to_pinned(mut offers: [Option<Offer>; 2]) -> [Option<Offer>; 2] {
    if let [Some(fair), Some(pinned)] = &mut offers
        && pinned.key.seniority == Seniority::Pinned
    {
        let rank = |offer: &Offer| (offer.key.priority, offer.key.deference);
        let worse = fair.precedence.max(pinned.precedence);
        let later = if rank(fair) < rank(pinned) { &mut *pinned } else { &mut *fair };
        later.precedence = worse;
    }
    offers
}

impl<'l> Group<'l> {
    fn only_user(&self) -> Option<UserId> {
        if self.front.of_users.len() == 1 { self.front.oldest.user } else { None }
    }

    fn head(&self, row: usize) -> Option<&'l Entry> {
        self.heads.get(&row).copied().unwrap_or(Some(&self.rows[row].first))
    }

    fn key_of(&self, row: usize, lane: Lane, scale: &Scale) -> Option<Key> {
        let entry = self.head(row)?;
        let is_pinned =
            lane == Lane::Overdue && self.has_pinned && scale.turns.pinned.contains(&entry.job);
        scale.key(self.key, self.rows[row].key.user, entry, lane, is_pinned)
    }

    /// Like [`Self::first`] at the beginning of a round, but mostly without reading the rows.
    fn open(&mut self, lane: Lane, scale: &Scale) -> Option<Key> {
        // The front ignores pins, and that a job that has had a turn defers only for a time.
        if self.has_pinned || self.key.class.seniority == Seniority::HadTurn {
            return self.first(lane, scale);
        }

        let head = match lane {
            Lane::Fair => {
                let heads = self.front.of_users.iter();
                heads.min_by_key(|head| (scale.usage_of(head.user), head.entry))?
            }
            Lane::Overdue => &self.front.oldest,
        };
        let key = scale.key(self.key, head.user, &head.entry, lane, false)?;
        self.lanes[lane as usize].best = Some((key, head.row));
        Some(key)
    }

    /// The key of the group's next job, whose row is then the lane's best.
    fn first(&mut self, lane: Lane, scale: &Scale) -> Option<Key> {
        let GroupLane { best, scans, skipped_from, .. } = self.lanes[lane as usize];
        if skipped_from == Some(Millis(0)) {
            return None;
        }
        let mut heap = std::mem::take(&mut self.lanes[lane as usize].heap);
        let key = |row: usize| {
            let is_skipped = skipped_from.is_some_and(|from| self.rows[row].key.time_limit >= from);
            if is_skipped { None } else { self.key_of(row, lane, scale) }
        };
        if let Some((stored, row)) = best
            && key(row) == Some(stored)
        {
            self.lanes[lane as usize].heap = heap;
            return Some(stored);
        }

        let keys = (0..self.rows.len()).filter_map(|row| Some((key(row)?, row)));
        let best = if scans < SCANS_BEFORE_SORTING {
            keys.min()
        } else {
            if scans == SCANS_BEFORE_SORTING {
                heap.extend(keys.map(Reverse));
            }
            settle(&mut heap, key)
        };
        let scans = scans.saturating_add(1);
        self.lanes[lane as usize] = GroupLane { best, heap, scans, skipped_from };
        best.map(|(key, _)| key)
    }
}

impl Scale {
    fn usage_of(&self, user: Option<UserId>) -> u64 {
        user.map_or(0, |user| self.usage[user.0])
    }

    fn key(
        &self,
        group: &GroupKey,
        user: Option<UserId>,
        entry: &Entry,
        lane: Lane,
        is_pinned: bool,
    ) -> Option<Key> {
        let waited = self.now.since(entry.waiting_since);
        let (seniority, usage, place) = match lane {
            Lane::Fair => (group.class.seniority, self.usage_of(user), entry.place),
            Lane::Overdue if waited < OVERDUE_AFTER => return None,
            Lane::Overdue if is_pinned => (Seniority::Pinned, 0, entry.waiting_since),
            Lane::Overdue => (Seniority::New, 0, entry.waiting_since),
        };
        let deference = match group.class.seniority {
            Seniority::HadTurn if waited < MAX_WAIT_FOR_TURNS => Deference::HadTurn,
            _ if group.class.is_preemptible => Deference::Preemptible,
            _ => Deference::None,
        };
        Some(Key { priority: entry.priority, deference, seniority, usage, place, job: entry.job })
    }
}

/// Brings the top of a heap up to date and returns it. `current` gives an owner's present key, or
/// `None` if it has no jobs left.
fn settle(
    heap: &mut Heap<Key>,
    mut current: impl FnMut(usize) -> Option<Key>,
) -> Option<(Key, usize)> {
    loop {
        let mut top = heap.peek_mut()?;
        let Reverse((stored, index)) = *top;
        match current(index) {
            Some(key) if key <= stored => return Some((key, index)),
            Some(key) => *top = Reverse((key, index)),
            None => drop(PeekMut::pop(top)),
        }
    }
}
