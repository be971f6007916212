//! Tables: ordered maps that store the Raft index of each record's last write.
//!
//! They are persistent maps. Cloning takes constant time and shares unchanged data, so a snapshot
//! of the state can be published after every entry.

use std::borrow::Borrow;
use std::fmt;
use std::ops::RangeBounds;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use muster_model::{
    EventId, JobId, MemberId, NodeId, ObjectKey, PersonId, ReplicaId, RequestId, TokenId, Uid,
    UserName,
};
use serde::{Deserialize, Serialize};

use crate::data::DataKey;
use crate::record::TimerKey;
use crate::usage::{SummaryKey, UsageId};

/// A Raft log index. The one that last wrote a record is its resource version.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Index(pub u64);

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A table's id on disk and in the log. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableId(pub u8);

/// A record, the index that wrote it, and its hash.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Row<V> {
    pub(crate) version: Index,
    pub(crate) hash: u128,
    pub(crate) value: Arc<V>,
}

impl<V> Clone for Row<V> {
    fn clone(&self) -> Self {
        Self { version: self.version, hash: self.hash, value: Arc::clone(&self.value) }
    }
}

/// The key of a table. The nodes of a persistent map are copied with their keys, so keys that own
/// memory are shared.
pub trait TableKey: Ord + Clone + fmt::Debug {
    /// The form in which the table stores a key.
    type Stored: Borrow<Self> + From<Self> + Ord + Clone + fmt::Debug;
}

macro_rules! plain_keys {
    ($($key:ty),*) => {
        $(impl TableKey for $key {
            type Stored = Self;
        })*
    };
}

macro_rules! shared_keys {
    ($($key:ty),*) => {
        $(impl TableKey for $key {
            type Stored = Arc<Self>;
        })*
    };
}

plain_keys!((), NodeId, JobId, ReplicaId, TimerKey, RequestId, (JobId, EventId), MemberId, UsageId);
plain_keys!(PersonId);
shared_keys!(DataKey, String, TokenId, ObjectKey, (ObjectKey, EventId), Uid, UserName, SummaryKey);

/// Records of one type by key, in the order of keys. A copy shares the records with its original.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table<K: TableKey, V> {
    rows: OrdMap<K::Stored, Row<V>>,
}

impl<K: TableKey, V> Table<K, V> {
    /// The record of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.rows.get(key).map(|row| &*row.value)
    }

    /// The index that last wrote a key's record.
    pub fn version(&self, key: &K) -> Option<Index> {
        self.rows.get(key).map(|row| row.version)
    }

    /// All records in the order of keys.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.rows.iter().map(|(key, row)| (key.borrow(), &*row.value))
    }

    /// The records of a range of keys, in order.
    pub fn range(&self, range: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        self.rows.range::<_, K>(bounds).map(|(key, row)| (key.borrow(), &*row.value))
    }

    /// All records with the indices that wrote them.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&K, Index, &V)> {
        self.rows.iter().map(|(key, row)| (key.borrow(), row.version, &*row.value))
    }

    /// How many records there are.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn row(&self, key: &K) -> Option<&Row<V>> {
        self.rows.get(key)
    }

    /// Writes a record and returns the previous one.
    pub(crate) fn put(&mut self, key: K, row: Row<V>) -> Option<Row<V>> {
        self.rows.insert(key.into(), row)
    }

    /// Removes a record and returns it.
    pub(crate) fn remove(&mut self, key: &K) -> Option<Row<V>> {
        self.rows.remove(key)
    }
}

impl<K: TableKey, V: Eq> Table<K, V> {
    /// Returns the keys whose records differ from those in an older clone of this table. The cost
    /// is proportional to the difference, not to the table's size.
    pub fn changed_since<'t>(&'t self, older: &'t Self) -> impl Iterator<Item = &'t K> {
        older.rows.diff(&self.rows).map(|item| match item {
            DiffItem::Add(key, _) | DiffItem::Remove(key, _) => key.borrow(),
            DiffItem::Update { new: (key, _), .. } => key.borrow(),
        })
    }
}

impl<K: TableKey, V> Default for Table<K, V> {
    fn default() -> Self {
        Self { rows: OrdMap::new() }
    }
}
