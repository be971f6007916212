//! The waiting jobs, grouped so that a round tests equal jobs once.
//!
//! Each group keeps a [`Front`] between rounds, so a round reads the rows of a group only if its
//! jobs have changed, or if it gets past the first of them.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_model::{JobId, Millis, Timestamp};

use crate::quotas::QueueId;
use crate::users::UserId;

/// Jobs of one class differ only in their user, their time limit and their age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Class {
    pub(crate) queue: Option<QueueId>,
    pub(crate) priority: i32,
    pub(crate) shape: u64,
    pub(crate) seniority: Seniority,
    pub(crate) is_preemptible: bool,
    pub(crate) never_preempts: bool,
    pub(crate) was_preempted: bool,
    pub(crate) is_long: bool,
    pub(crate) array: Option<JobId>,
}

/// Orders jobs of equal priority before usage does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum Seniority {
    /// An overdue job that keeps its reservation until it starts. No class has this seniority.
    Pinned,
    /// The job has lost a placement.
    Interrupted,
    #[default]
    New,
    /// A preemptible job that has run for a whole time slice.
    HadTurn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    pub(crate) priority: Reverse<i32>,
    pub(crate) place: Timestamp,
    pub(crate) job: JobId,
    /// The time of submission, moved forward by the time that the job has run.
    pub(crate) waiting_since: Timestamp,
}

/// Where a job stands in the [`Line`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Position {
    pub(crate) class: Class,
    pub(crate) is_strict_fifo: bool,
    pub(crate) user: UserId,
    /// The running time that is left.
    pub(crate) time_limit: Millis,
    pub(crate) entry: Entry,
}

/// The jobs of one class, or all jobs of a StrictFIFO queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupKey {
    pub(crate) class: Class,
    pub(crate) is_strict_fifo: bool,
}

/// The jobs of a group that differ only in their age. A StrictFIFO queue is a single row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct RowKey {
    pub(crate) user: Option<UserId>,
    pub(crate) time_limit: Millis,
}

/// A round mostly reads the first job of a row, so that job is stored in place.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) key: RowKey,
    pub(crate) first: Entry,
    pub(crate) rest: BTreeSet<Entry>,
}

#[derive(Debug, Default)]
pub(crate) struct Group {
    /// Sorted by key. There is at least one.
    pub(crate) rows: Vec<Row>,
    /// Empty from a change of the rows until the next round.
    front: OnceCell<Front>,
}

/// The jobs that can be the first of a group, whatever the time and the usage of its users.
#[derive(Debug)]
pub(crate) struct Front {
    /// The first job of each user.
    pub(crate) of_users: Vec<Head>,
    /// Of the first jobs of the rows, the one that has waited longest.
    pub(crate) oldest: Head,
    pub(crate) shortest_time_limit: Millis,
}

/// The first job of a row.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Head {
    pub(crate) row: usize,
    pub(crate) user: Option<UserId>,
    pub(crate) entry: Entry,
}

#[derive(Debug, Default)]
pub(crate) struct Line {
    /// The groups of one queue are adjacent.
    pub(crate) groups: BTreeMap<GroupKey, Group>,
}

impl Group {
    pub(crate) fn front(&self) -> &Front {
        self.front.get_or_init(|| Front::new(&self.rows))
    }

    fn rows_mut(&mut self) -> &mut Vec<Row> {
        self.front.take();
        &mut self.rows
    }
}

impl Front {
    fn new(rows: &[Row]) -> Self {
        let head_of = |row: usize| Head { row, user: rows[row].key.user, entry: rows[row].first };
        let age = |head: Head| (head.entry.waiting_since, head.entry.job);

        let mut of_users: Vec<Head> = Vec::new();
        let mut oldest = head_of(0);
        let mut shortest_time_limit = Millis(u64::MAX);
        for (index, row) in rows.iter().enumerate() {
            let head = head_of(index);
            match of_users.last_mut().filter(|first| first.user == head.user) {
                Some(first) if head.entry < first.entry => *first = head,
                Some(_) => {}
                None => of_users.push(head),
            }
            if age(head) < age(oldest) {
                oldest = head;
            }
            shortest_time_limit = shortest_time_limit.min(row.key.time_limit);
        }

        of_users.shrink_to_fit();
        Self { of_users, oldest, shortest_time_limit }
    }
}

impl Position {
    pub(crate) fn keys(&self) -> (GroupKey, RowKey) {
        if self.is_strict_fifo {
            let class = Class { queue: self.class.queue, ..Class::default() };
            return (GroupKey { class, is_strict_fifo: true }, RowKey::default());
        }
        let row = RowKey { user: Some(self.user), time_limit: self.time_limit };
        (GroupKey { class: self.class, is_strict_fifo: false }, row)
    }
}

impl Line {
    pub(crate) fn insert(&mut self, position: &Position) {
        let (group, key) = position.keys();
        let entry = position.entry;
        let rows = self.groups.entry(group).or_default().rows_mut();
        match rows.binary_search_by_key(&key, |row| row.key) {
            Ok(index) => {
                let row = &mut rows[index];
                row.rest.insert(row.first.max(entry));
                row.first = row.first.min(entry);
            }
            Err(index) => rows.insert(index, Row { key, first: entry, rest: BTreeSet::new() }),
        }
    }

    pub(crate) fn remove(&mut self, position: &Position) {
        let (group, key) = position.keys();
        let Some(rows) = self.groups.get_mut(&group).map(Group::rows_mut) else { return };
        let Ok(index) = rows.binary_search_by_key(&key, |row| row.key) else { return };
        let row = &mut rows[index];
        if row.first != position.entry {
            row.rest.remove(&position.entry);
        } else if let Some(next) = row.rest.pop_first() {
            row.first = next;
        } else {
            rows.remove(index);
        }
        if rows.is_empty() {
            self.groups.remove(&group);
        }
    }
}
