//! The order in which a round tries the waiting jobs.
//!
//! Each queue offers its best job: by priority, then by its user's recent usage, then by age. The
//! quotas decide between these offers before their priorities do. Overdue jobs also stand in a second
//! lane, by age alone, which gets a few turns whenever one of them has been overtaken.
//!
//! Every start changes the order, so it is a heap of queues, over heaps of groups, over heaps of
//! rows. A key is brought up to date only when it reaches the top.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeSet, BinaryHeap, btree_set};

use muster_model::{JobId, Millis, Timestamp};

use crate::line::{Entry, GroupKey, Line, RowKey, Seniority};
use crate::policy::{OVERDUE_AFTER, OVERDUE_TURNS};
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

/// Jobs of a better standing always go first, however long the others have waited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Standing {
    precedence: Precedence,
    priority: Reverse<i32>,
    is_preemptible: bool,
}

impl Standing {
    pub(crate) fn outranked_by(self, other: Self) -> bool {
        other.priority < self.priority
    }
}

/// The job to try next.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Turn {
    pub(crate) job: JobId,
    pub(crate) lane: Lane,
    pub(crate) standing: Standing,
    /// Whether an overdue job of the same standing would otherwise be next.
    overtakes: bool,
    group: usize,
    row: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    priority: Reverse<i32>,
    is_preemptible: bool,
    seniority: Seniority,
    usage: u64,
    place: Timestamp,
    job: JobId,
}

/// Keys with the indexes of their owners, the smallest first.
type Heap<K> = BinaryHeap<Reverse<(K, usize)>>;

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
    rows: Vec<Row<'l>>,
    heaps: [Heap<Key>; 2],
}

struct Row<'l> {
    key: RowKey,
    head: Option<&'l Entry>,
    rest: btree_set::Iter<'l, Entry>,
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
            let rows = rows.iter().map(|(key, entries)| {
                let mut rest = entries.iter();
                Row { key: *key, head: rest.next(), rest }
            });
            let rows: Vec<Row<'l>> = rows.collect();
            let heaps: [Heap<Key>; 2] = LANES.map(|lane| {
                let keyed = |(index, row)| Some(Reverse((scale.key(key, row, lane)?, index)));
                rows.iter().enumerate().filter_map(keyed).collect()
            });
            if groups.last().is_none_or(|last| last.key.class.queue != key.class.queue) {
                groups_of.push(Default::default());
            }
            for (of_queue, of_group) in groups_of.last_mut().into_iter().flatten().zip(&heaps) {
                of_queue
                    .extend(of_group.peek().map(|Reverse((key, _))| Reverse((*key, groups.len()))));
            }
            groups.push(Group { key, rows, heaps });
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
            [Some(fair), Some(overdue)] if fair.standing == overdue.standing => {
                let is_pinned = |turn: &Turn| self.scale.turns.pinned.contains(&turn.job);
                if self.scale.turns.owed > 0 || is_pinned(&overdue) {
                    return Some(overdue);
                }
                Some(Turn { overtakes: fair.job != overdue.job, ..fair })
            }
            turns => turns.into_iter().flatten().min_by_key(|turn| turn.standing),
        }
    }

    fn first(&mut self, lane: Lane, precedence: &dyn Fn(JobId) -> Precedence) -> Option<Turn> {
        let Self { queues, groups_of, groups, scale } = self;
        let ((precedence, key), queue) = settle(&mut queues[lane as usize], |queue| {
            let (key, _) = settle(&mut groups_of[queue][lane as usize], |group| {
                let Group { key, rows, heaps } = &mut groups[group];
                Some(settle(&mut heaps[lane as usize], |row| scale.key(key, &rows[row], lane))?.0)
            })?;
            Some((precedence(key.job), key))
        })?;
        let Reverse((_, group)) = *groups_of[queue][lane as usize].peek()?;
        let Reverse((_, row)) = *groups[group].heaps[lane as usize].peek()?;
        let Key { priority, is_preemptible, job, .. } = key;
        let standing = Standing { precedence, priority, is_preemptible };
        Some(Turn { job, lane, standing, overtakes: false, group, row })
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
        let row = &mut self.groups[turn.group].rows[turn.row];
        row.head = row.rest.next();
    }

    /// Skips the job and those of its class, user and time limit.
    pub(crate) fn skip_row(&mut self, turn: &Turn) {
        self.groups[turn.group].rows[turn.row].head = None;
    }

    /// Skips the jobs of the class whose time limit is at least as long as this job's.
    pub(crate) fn skip_longer(&mut self, turn: &Turn) {
        self.skip_from(turn, self.groups[turn.group].rows[turn.row].key.time_limit);
    }

    /// Skips all jobs of the class.
    pub(crate) fn skip_class(&mut self, turn: &Turn) {
        self.skip_from(turn, Millis(0));
    }

    /// The failure of a job in the fair lane leaves the overdue jobs of its class their try, because
    /// they have more rights.
    fn skip_from(&mut self, turn: &Turn, time_limit: Millis) {
        let Group { rows, heaps, .. } = &mut self.groups[turn.group];
        rows[turn.row].head = None;
        for heap in &mut heaps[..=turn.lane as usize] {
            heap.retain(|Reverse((_, row))| rows[*row].key.time_limit < time_limit);
        }
    }

    pub(crate) fn into_turns(self) -> Turns {
        self.scale.turns
    }
}

impl Scale {
    fn key(&self, group: &GroupKey, row: &Row<'_>, lane: Lane) -> Option<Key> {
        let entry = row.head?;
        let is_overdue = self.now.since(entry.waiting_since) >= OVERDUE_AFTER;
        let (seniority, usage, place) = match lane {
            Lane::Fair => {
                let usage = row.key.user.map_or(0, |user| self.usage[user.0]);
                (group.class.seniority, usage, entry.place)
            }
            Lane::Overdue if !is_overdue => return None,
            Lane::Overdue if self.turns.pinned.contains(&entry.job) => {
                (Seniority::Pinned, 0, entry.waiting_since)
            }
            Lane::Overdue => (Seniority::New, 0, entry.waiting_since),
        };
        let (priority, is_preemptible) = (entry.priority, group.class.is_preemptible);
        Some(Key { priority, is_preemptible, seniority, usage, place, job: entry.job })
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
