//! The current objects and a bounded log of their recent changes.
//!
//! Each change has its own increasing version, so that a client can resume between two changes of
//! the same Raft entry. A version is the entry's index times [`VERSIONS_PER_INDEX`], plus the
//! position of the change in the entry.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use muster_apimachinery::ApiStatus;
use muster_kinds::Resource;
use muster_model::ReplicaId;
use serde_json::Value;

use super::archive::Archive;
use super::cached::CachedObject;
use crate::nesting::{MAX_TEXT_DEPTH, depth};
use crate::objects::VERSIONS_PER_INDEX;

/// Maximum number of changes retained for resuming watches.
const MAX_RETAINED_CHANGES: usize = 50_000;
/// Approximate memory limit for the retained changes.
const MAX_RETAINED_BYTES: usize = 128 << 20;
/// Approximate size limit for a batch of changes. A stalled watcher keeps its batch in memory.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// The resource, namespace (empty if cluster-scoped) and name of an object.
pub(super) type Key = (Resource, String, String);

/// The current version of an object, rendered in full.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) object: Arc<Value>,
    /// The replica, if the object is a replica's pod.
    pub(super) replica: Option<ReplicaId>,
}

/// The current version of an object, as lists and watches hold it.
#[derive(Debug, Clone)]
pub(super) struct CachedEntry {
    pub(super) version: u64,
    pub(super) object: CachedObject,
    /// The replica, if the object is a replica's pod.
    pub(super) replica: Option<ReplicaId>,
}

impl CachedEntry {
    /// Creates the entry of an object at the version that the object shows.
    pub(super) fn new(object: CachedObject, replica: Option<ReplicaId>) -> Self {
        Self { version: object.version(), object, replica }
    }
}

/// How the history keeps an entry.
#[derive(Debug)]
enum StoredEntry {
    Cached(CachedEntry),
    /// An event, or an object that has ended. Those accumulate and are rarely read, and JSON takes
    /// a tenth of the memory.
    Text {
        version: u64,
        json: Box<str>,
    },
}

impl StoredEntry {
    fn new(entry: CachedEntry) -> Self {
        let is_rarely_read = |object: &&Value| {
            object["status"]["completionTime"].is_string() || object["kind"] == "Event"
        };
        let object = entry.object.as_whole().filter(is_rarely_read);
        match object.filter(|object| depth(object) <= MAX_TEXT_DEPTH) {
            Some(object) => {
                Self::Text { version: entry.version, json: object.to_string().as_str().into() }
            }
            None => Self::Cached(entry),
        }
    }

    fn entry(&self) -> CachedEntry {
        match self {
            Self::Cached(entry) => entry.clone(),
            Self::Text { version, json } => {
                let object: Value = serde_json::from_str(json)
                    .expect("it was serialized from a value that is not nested too deeply");
                CachedEntry { version: *version, object: object.into(), replica: None }
            }
        }
    }
}

/// The creation, modification or deletion of an object.
#[derive(Debug, Clone)]
pub(super) struct Change {
    pub(super) version: u64,
    pub(super) resource: Resource,
    /// The previous object, or `None` if the object was created.
    pub(super) before: Option<CachedObject>,
    /// The new object. For a deletion, the last object with the version of the deletion.
    pub(super) object: CachedObject,
    pub(super) is_deleted: bool,
    /// The approximate memory that the change retains.
    bytes: usize,
}

/// The current objects and their recent changes.
#[derive(Debug)]
pub(super) struct History {
    objects: BTreeMap<Key, StoredEntry>,
    /// The jobs whose objects are not in `objects`.
    pub(super) archive: Archive,
    /// The number of objects per resource and namespace.
    counts: BTreeMap<(Resource, String), usize>,
    changes: VecDeque<Arc<Change>>,
    /// The approximate memory used by `changes`.
    bytes: usize,
    max_bytes: usize,
    /// The version of the latest change.
    version: u64,
    /// All changes after this version are retained.
    oldest: u64,
    /// The Raft index up to which the history is complete.
    applied: u64,
}

impl History {
    /// Creates an empty history that starts at a Raft index.
    pub(super) fn new(applied: u64) -> Self {
        let version = applied.saturating_mul(VERSIONS_PER_INDEX).max(1);
        Self {
            objects: BTreeMap::new(),
            archive: Archive::default(),
            counts: BTreeMap::new(),
            changes: VecDeque::new(),
            bytes: 0,
            max_bytes: MAX_RETAINED_BYTES,
            version,
            oldest: version,
            applied,
        }
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Advances the Raft index up to which the history is complete.
    pub(super) fn advance_to(&mut self, applied: u64) {
        self.applied = self.applied.max(applied);
    }

    /// Inserts an existing object at its own version, without recording a change.
    pub(super) fn load(&mut self, key: Key, mut object: CachedObject, replica: Option<ReplicaId>) {
        let version = object.version().clamp(1, self.version);
        object.set_version(version);
        self.insert(key, CachedEntry { version, object, replica });
    }

    fn insert(&mut self, key: Key, entry: CachedEntry) {
        let collection = (key.0, key.1.clone());
        if self.objects.insert(key, StoredEntry::new(entry)).is_none() {
            *self.counts.entry(collection).or_default() += 1;
        }
    }

    /// Stores an object, and records a change unless it equals the previous version.
    pub(super) fn put(&mut self, key: Key, mut object: CachedObject, replica: Option<ReplicaId>) {
        let mut before = None;
        if let Some(old) = self.get(&key) {
            object.set_version(old.version);
            if old.object == object {
                return;
            }
            // A different uid means that the previous object was deleted.
            if old.object.uid() == object.uid() {
                before = Some(old.object);
            } else {
                self.remove(&key);
            }
        }
        let version = self.next_version();
        object.set_version(version);
        let resource = key.0;
        let entry = CachedEntry { version, object: object.clone(), replica };
        self.insert(key, entry);
        self.push(Change { version, resource, before, object, is_deleted: false, bytes: 0 });
    }

    /// Removes an object without recording a change.
    pub(super) fn unload(&mut self, key: &Key) -> Option<CachedEntry> {
        let entry = self.objects.remove(key)?.entry();
        let collection = (key.0, key.1.clone());
        if let Some(count @ 2..) = self.counts.remove(&collection) {
            self.counts.insert(collection, count - 1);
        }
        Some(entry)
    }

    /// Removes an object and records its deletion.
    pub(super) fn remove(&mut self, key: &Key) {
        let Some(entry) = self.unload(key) else { return };
        let version = self.next_version();
        let mut object = entry.object.clone();
        object.set_version(version);
        let before = Some(entry.object);
        let resource = key.0;
        self.push(Change { version, resource, before, object, is_deleted: true, bytes: 0 });
    }

    fn next_version(&mut self) -> u64 {
        self.version = (self.version + 1).max(self.applied.saturating_mul(VERSIONS_PER_INDEX));
        self.version
    }

    fn push(&mut self, change: Change) {
        // `before` is shared with the previous change, so it is not counted again.
        let bytes = change.object.estimated_size();
        self.bytes += bytes;
        self.changes.push_back(Arc::new(Change { bytes, ..change }));
        while self.changes.len() > MAX_RETAINED_CHANGES || self.bytes > self.max_bytes {
            let Some(dropped) = self.changes.pop_front() else { return };
            self.bytes -= dropped.bytes;
            self.oldest = dropped.version;
        }
    }

    pub(super) fn get(&self, key: &Key) -> Option<CachedEntry> {
        self.objects.get(key).map(StoredEntry::entry)
    }

    /// Like [`Self::get`], but also finds the objects of archived jobs.
    pub(super) fn find(&self, key: &Key) -> Option<Entry> {
        let entry = self.get(key).or_else(|| self.archive.get(key))?;
        Some(Entry { object: entry.object.value(), replica: entry.replica })
    }

    /// Lists the objects of a resource in one namespace or in all, sorted by namespace and name.
    pub(super) fn list<'h>(
        &'h self,
        resource: Resource,
        namespace: Option<&'h str>,
    ) -> impl Iterator<Item = (&'h Key, CachedEntry)> {
        self.list_after(resource, namespace, None, None)
    }

    /// Like [`Self::list`], but starts after the key `after`. Within a namespace, `name` narrows
    /// the scan to one object.
    pub(super) fn list_after<'h>(
        &'h self,
        resource: Resource,
        namespace: Option<&'h str>,
        name: Option<&'h str>,
        after: Option<Key>,
    ) -> impl Iterator<Item = (&'h Key, CachedEntry)> {
        let name = if namespace.is_some() { name } else { None };
        let first = (
            resource,
            namespace.unwrap_or_default().to_owned(),
            name.unwrap_or_default().to_owned(),
        );
        let from =
            after.filter(|after| *after >= first).map_or(Bound::Included(first), Bound::Excluded);
        let within = move |key: &Key| {
            key.0 == resource
                && namespace.is_none_or(|namespace| key.1 == namespace)
                && name.is_none_or(|name| key.2 == name)
        };
        let stored = self.objects.range((from, Bound::Unbounded));
        stored.take_while(move |(key, _)| within(key)).map(|(key, stored)| (key, stored.entry()))
    }

    /// Returns the number of objects that [`Self::list`] yields.
    pub(super) fn count(&self, resource: Resource, namespace: Option<&str>) -> usize {
        let counts = self.counts.range((resource, namespace.unwrap_or_default().to_owned())..);
        let within = counts.take_while(|(key, _)| {
            key.0 == resource && namespace.is_none_or(|namespace| key.1 == namespace)
        });
        within.map(|(_, count)| count).sum()
    }

    /// Returns the next batch of a resource's changes after `version`, and the version up to which
    /// the batch is complete. An empty batch means that the caller has caught up.
    ///
    /// # Errors
    /// When the changes are no longer retained.
    pub(super) fn since(
        &self,
        resource: Resource,
        version: u64,
        max_changes: usize,
    ) -> Result<(Vec<Arc<Change>>, u64), ApiStatus> {
        if version < self.oldest {
            return Err(ApiStatus::expired(version, self.oldest));
        }
        let start = self.changes.partition_point(|change| change.version <= version);
        let mut batch = Vec::new();
        let mut bytes = 0;
        for change in self.changes.range(start..) {
            if change.resource != resource {
                continue;
            }
            if batch.len() == max_changes || bytes > MAX_BATCH_BYTES {
                let reached = batch.last().map_or(version, |last: &Arc<Change>| last.version);
                return Ok((batch, reached));
            }
            bytes += change.bytes;
            batch.push(Arc::clone(change));
        }
        Ok((batch, self.version.max(version)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn config_maps() -> Resource {
        Resource::of_kind("v1", "ConfigMap").unwrap()
    }

    fn key(name: &str) -> Key {
        (config_maps(), "default".into(), name.into())
    }

    #[test]
    fn a_stored_entry_returns_its_object_at_any_depth() {
        let mut nested = Value::from(1);
        for _ in 0..MAX_TEXT_DEPTH + 2 {
            nested = Value::Array(vec![nested]);
            let mut event = serde_json::json!({"kind": "Event", "metadata": {}});
            event["spec"] = nested.clone();
            let entry = CachedEntry { version: 1, object: event.clone().into(), replica: None };
            assert_eq!(StoredEntry::new(entry).entry().object.as_whole(), Some(&event));
        }
    }

    fn object(uid: &str, value: u32) -> CachedObject {
        json!({"metadata": {"name": "a", "uid": uid}, "value": value}).into()
    }

    #[test]
    fn changes_of_one_entry_have_versions_of_their_own_and_what_is_the_same_is_no_change() {
        let mut history = History::new(7);
        let start = history.version();
        history.advance_to(8);
        history.put(key("a"), object("u", 1), None);
        history.put(key("b"), object("v", 1), None);
        let first = history.get(&key("a")).unwrap().version;
        assert_eq!(first, 8 * VERSIONS_PER_INDEX);
        assert_eq!(history.get(&key("b")).unwrap().version, first + 1);
        history.put(key("a"), object("u", 1), None);
        assert_eq!(history.get(&key("a")).unwrap().version, first);
        let (changes, reached) = history.since(config_maps(), start, 100).unwrap();
        assert_eq!((changes.len(), reached), (2, first + 1));
        let (rest, _) = history.since(config_maps(), first, 100).unwrap();
        assert_eq!(rest.len(), 1);
        assert_eq!(history.since(config_maps(), start, 1).unwrap().1, first);
    }

    #[test]
    fn an_object_of_the_same_name_with_another_uid_comes_after_the_end_of_the_first() {
        let mut history = History::new(1);
        let start = history.version();
        history.put(key("a"), object("u", 1), None);
        history.put(key("a"), object("w", 1), None);
        history.remove(&key("a"));
        let (changes, _) = history.since(config_maps(), start, 100).unwrap();
        let kinds: Vec<(bool, bool)> =
            changes.iter().map(|c| (c.before.is_some(), c.is_deleted)).collect();
        assert_eq!(kinds, [(false, false), (true, true), (false, false), (true, true)]);
        assert!(changes.windows(2).all(|pair| pair[0].version < pair[1].version));
        for change in changes {
            let shown = &change.object.value()["metadata"]["resourceVersion"];
            assert_eq!(*shown, change.version.to_string());
        }
    }

    #[test]
    fn a_list_goes_on_behind_a_place_and_within_its_namespace() {
        let mut history = History::new(1);
        let other: Key = (config_maps(), "another".into(), "x".into());
        history.load(other.clone(), object("x", 1), None);
        for (name, uid, value) in
            [("a", "u", 1), ("a", "u", 2), ("a", "v", 1), ("b", "b", 1), ("c", "c", 1)]
        {
            history.put(key(name), object(uid, value), None);
        }
        history.remove(&key("b"));
        let counts = [None, Some("default"), Some("none")]
            .map(|namespace| history.count(config_maps(), namespace));
        assert_eq!(counts, [3, 2, 0]);
        for (after, rest) in [(other, "ac"), (key("a"), "c"), (key("b"), "c"), (key("c"), "")] {
            let found = history.list_after(config_maps(), Some("default"), None, Some(after));
            assert_eq!(found.map(|(key, _)| &*key.2).collect::<String>(), rest);
        }
        let named =
            |name| history.list_after(config_maps(), Some("default"), Some(name), None).count();
        assert_eq!(["a", "b", "c"].map(named), [1, 0, 1]);
    }

    #[test]
    fn an_object_that_has_ended_is_kept_as_text_and_reads_the_same() {
        let mut history = History::new(1);
        let start = history.version();
        let ended =
            json!({"metadata": {"uid": "u"}, "status": {"completionTime": "2026-01-01T00:00:00Z"}});
        history.put(key("a"), ended.clone().into(), None);
        history.put(key("a"), ended.into(), None);
        assert!(matches!(history.objects[&key("a")], StoredEntry::Text { .. }));
        let (changes, _) = history.since(config_maps(), start, 100).unwrap();
        assert_eq!(changes.len(), 1);
        assert_eq!(history.get(&key("a")).unwrap().object, changes[0].object);
    }

    #[test]
    fn who_asks_for_what_is_not_kept_has_to_begin_anew() {
        let mut history = History::new(5);
        assert!(history.since(config_maps(), 1, 10).is_err());
        let start = history.version();
        for value in 0..=u32::try_from(MAX_RETAINED_CHANGES).unwrap() {
            history.put(key("a"), object("u", value), None);
        }
        let refused = history.since(config_maps(), start, 10).unwrap_err();
        assert_eq!(refused.code(), 410);
        assert!(history.since(config_maps(), start + 1, 10).is_ok());
    }

    #[test]
    fn few_large_changes_push_out_others_as_many_small_ones_do() {
        let mut history = History::new(5);
        history.max_bytes = 12_000;
        let large = "x".repeat(3_000);
        for value in 0..9 {
            let metadata = json!({"name": "a", "uid": "u"});
            let object = json!({"metadata": metadata, "value": value, "data": large});
            history.put(key("a"), object.into(), None);
        }
        assert!(history.bytes <= 12_000 && history.changes.len() == 2, "{}", history.bytes);
    }
}
