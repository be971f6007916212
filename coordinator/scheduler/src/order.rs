//! The order in which a round tries the waiting jobs.
//!
//! Each queue offers its best job: by priority, then by its user's recent usage, then by age. The
//! quotas decide between these offers before their priorities do. Overdue jobs also stand in a
//! second lane, by age alone, which gets a few turns whenever one of them has been overtaken.
//!
//! Every start changes the order, so it is a heap of queues, over heaps of groups, over heaps of
//! rows. A key is brought up to date only when it reaches the top.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Bound;

use muster_model::{JobId, Millis, Timestamp};

use crate::line::{Entry, GroupKey, Line, Row, RowKey, Seniority};
use crate::policy::{MAX_WAIT_FOR_TURNS, OVERDUE_AFTER, OVERDUE_TURNS};
use crate::quotas::Precedence;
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

/// Keys with the indexes of their owners, the smallest first.
type Heap<K> = BinaryHeap<Reverse<(K, usize)>>;

/// How often a group's rows are scanned for the best one before they are put into a heap.
const SCANS_BEFORE_SORTING: u32 = 4;

const LANES: [Lane; 2] = [Lane::Fair, Lane::Overdue];

pub(crate) struct Order<'l> {
    queues: [Heap<(Precedence, Key)>; 2],
    /// The groups of each queue.
    groups_of: Vec<[Heap<Key>; 2]>,
    groups: Vec<Group<'l>>,
    scale: Scale,
}

struct Group<'l> {
    key: &'l GroupKey,
    rows: &'l [Row],
    /// The next job of the rows whose first job has been passed or skipped.
    heads: BTreeMap<usize, Option<&'l Entry>>,
    lanes: [GroupLane; 2],
}

/// Most groups are skipped after their best job, so the rows are only sorted once a few were
/// needed.
#[derive(Default)]
struct GroupLane {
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
    pub(crate) fn new(
        line: &'l Line,
        now: Timestamp,
        usage: Vec<u64>,
        turns: Turns,
        precedence: &dyn Fn(JobId) -> Precedence,
    ) -> Self {
        let scale = Scale { now, usage, turns };
        let mut groups: Vec<Group<'l>> = Vec::with_capacity(line.groups.len());
        let mut groups_of: Vec<[Heap<Key>; 2]> = Vec::new();
        for (key, rows) in &line.groups {
            let mut group = Group { key, rows, heads: BTreeMap::new(), lanes: Default::default() };
            if groups.last().is_none_or(|last| last.key.class.queue != key.class.queue) {
                groups_of.push(Default::default());
            }
            for (heap, lane) in groups_of.last_mut().into_iter().flatten().zip(LANES) {
                heap.extend(group.first(lane, &scale).map(|key| Reverse((key, groups.len()))));
            }
            groups.push(group);
        }
        let queues = LANES.map(|lane| {
            let offers = groups_of.iter().enumerate().filter_map(|(index, heaps)| {
                let Reverse((key, _)) = heaps[lane as usize].peek()?;
                Some(Reverse(((precedence(key.job), *key), index)))
            });
            offers.collect()
        });
        Self { queues, groups_of, groups, scale }
    }

    /// Returns the same turn until the job is passed or skipped, or the order changes.
    pub(crate) fn next(&mut self, precedence: &dyn Fn(JobId) -> Precedence) -> Option<Turn> {
        match LANES.map(|lane| self.first(lane, precedence)) {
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

    fn first(&mut self, lane: Lane, precedence: &dyn Fn(JobId) -> Precedence) -> Option<Turn> {
        let Self { queues, groups_of, groups, scale } = self;
        let ((precedence, key), queue) = settle(&mut queues[lane as usize], |queue| {
            let heap = &mut groups_of[queue][lane as usize];
            let (key, _) = settle(heap, |group| groups[group].first(lane, scale))?;
            Some((precedence(key.job), key))
        })?;
        let Reverse((_, group)) = *groups_of[queue][lane as usize].peek()?;
        let Reverse((_, row)) = *groups[group].lanes[lane as usize].heap.peek()?;
        let Key { priority, deference, job, .. } = key;
        let turn_priority = TurnPriority { precedence, priority, deference };
        Some(Turn { job, lane, turn_priority, overtakes: false, group, row })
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
    }

    /// Goes on to the job behind this one.
    pub(crate) fn pass(&mut self, turn: &Turn) {
        let group = &mut self.groups[turn.group];
        let rest = &group.rows[turn.row].rest;
        let behind =
            |head| rest.range::<Entry, _>((Bound::Excluded(head), Bound::Unbounded)).next();
        group.heads.insert(turn.row, group.head(turn.row).and_then(behind));
    }

    /// Skips the job and those of its class, user and time limit.
    pub(crate) fn skip_row(&mut self, turn: &Turn) {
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
        let Group { rows, heads, lanes, .. } = &mut self.groups[turn.group];
        heads.insert(turn.row, None);
        for lane in &mut lanes[..=turn.lane as usize] {
            lane.skipped_from =
                Some(lane.skipped_from.map_or(time_limit, |from| from.min(time_limit)));
            lane.heap.retain(|Reverse((_, row))| rows[*row].key.time_limit < time_limit);
        }
    }

    /// Skips the groups that `keep` rejects, except for the next of each queue. It gets the number
    /// of a group, its key and one of its jobs.
    pub(crate) fn thin_out(&mut self, keep: &mut dyn FnMut(usize, &GroupKey, JobId) -> bool) {
        for heap in self.groups_of.iter_mut().flatten() {
            let next = heap.peek().map(|Reverse((_, group))| *group);
            heap.retain(|Reverse((key, group))| {
                Some(*group) == next || keep(*group, self.groups[*group].key, key.job)
            });
        }
    }

    pub(crate) fn into_turns(self) -> Turns {
        self.scale.turns
    }
}

impl<'l> Group<'l> {
    fn head(&self, row: usize) -> Option<&'l Entry> {
        self.heads.get(&row).copied().unwrap_or(Some(&self.rows[row].first))
    }

    /// The key of the group's next job, whose row is then on top of the lane's heap.
    fn first(&mut self, lane: Lane, scale: &Scale) -> Option<Key> {
        let GroupLane { mut heap, mut scans, skipped_from } =
            std::mem::take(&mut self.lanes[lane as usize]);
        let key = |row: usize| scale.key(self.key, self.rows[row].key, self.head(row)?, lane);
        let is_current =
            heap.peek().is_some_and(|Reverse((stored, row))| key(*row) == Some(*stored));
        if scans <= SCANS_BEFORE_SORTING && !is_current {
            let rows = if skipped_from == Some(Millis(0)) { 0..0 } else { 0..self.rows.len() };
            let rows = rows.filter(|row| {
                skipped_from.is_none_or(|from| self.rows[*row].key.time_limit < from)
            });
            let keys = rows.filter_map(|row| Some(Reverse((key(row)?, row))));
            scans += 1;
            heap.clear();
            if scans > SCANS_BEFORE_SORTING { heap.extend(keys) } else { heap.extend(keys.max()) }
        }
        let first = settle(&mut heap, key).map(|(key, _)| key);
        self.lanes[lane as usize] = GroupLane { heap, scans, skipped_from };
        first
    }
}

impl Scale {
    fn key(&self, group: &GroupKey, row: RowKey, entry: &Entry, lane: Lane) -> Option<Key> {
        let waited = self.now.since(entry.waiting_since);
        let (seniority, usage, place) = match lane {
            Lane::Fair => {
                let usage = row.user.map_or(0, |user| self.usage[user.0]);
                (group.class.seniority, usage, entry.place)
            }
            Lane::Overdue if waited < OVERDUE_AFTER => return None,
            Lane::Overdue if self.turns.pinned.contains(&entry.job) => {
                (Seniority::Pinned, 0, entry.waiting_since)
            }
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
fn settle<K: Ord + Copy>(
    heap: &mut Heap<K>,
    mut current: impl FnMut(usize) -> Option<K>,
) -> Option<(K, usize)> {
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
