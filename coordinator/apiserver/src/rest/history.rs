//! Objects as they are now, and what has changed of late.
//!
//! Versions grow with every change, and each change has one of its own, so that a client which saw one of several changes
//! of a Raft entry can go on behind it: a version is the entry's index times [`PER_INDEX`], plus its number in the entry.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use muster_apimachinery::ApiStatus;
use muster_kinds::Resource;
use muster_model::ReplicaId;
use serde_json::Value;

use crate::objects::{PER_INDEX, stamp};

/// So many changes are kept for watches that come back.
const KEPT: usize = 50_000;
/// So many bytes of objects are kept with them, about.
const KEPT_BYTES: usize = 256 << 20;
/// A watcher takes so many bytes of changes at a time, about: one that does not read keeps them in memory.
const TAKEN_BYTES: usize = 1 << 20;

/// An object's place: resource, namespace (empty for what has none), name.
pub(super) type Key = (Resource, String, String);

/// An object.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) version: u64,
    pub(super) object: Arc<Value>,
    /// The replica that a pod shows.
    pub(super) replica: Option<ReplicaId>,
}

/// A change.
#[derive(Debug, Clone)]
pub(super) struct Change {
    pub(super) version: u64,
    pub(super) resource: Resource,
    /// What it was; none when it is new.
    pub(super) before: Option<Arc<Value>>,
    /// What it is; what it was last, with the version of its end, when it is gone.
    pub(super) object: Arc<Value>,
    pub(super) gone: bool,
    /// How much memory it keeps, about.
    bytes: usize,
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct History {
    objects: BTreeMap<Key, Entry>,
    /// How many there are of a resource in a namespace.
    counts: BTreeMap<(Resource, String), usize>,
    changes: VecDeque<Arc<Change>>,
    /// How much memory these keep, about, and how much they may.
    bytes: usize,
    room: usize,
    /// The version of the latest change.
    version: u64,
    /// Changes after this one are kept.
    oldest: u64,
    /// The Raft index up to which everything is here.
    applied: u64,
}

impl History {
    /// An empty one that begins at a Raft index. What came before is not known.
    pub(super) fn new(applied: u64) -> Self {
        let version = applied.saturating_mul(PER_INDEX).max(1);
        Self {
            objects: BTreeMap::new(),
            counts: BTreeMap::new(),
            changes: VecDeque::new(),
            bytes: 0,
            room: KEPT_BYTES,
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

    /// Everything up to a Raft index is here.
    pub(super) fn reached(&mut self, applied: u64) {
        self.applied = self.applied.max(applied);
    }

    /// An object without a change: it was there before, in the version that it shows.
    pub(super) fn load(&mut self, key: Key, mut object: Value, replica: Option<ReplicaId>) {
        let version = object["metadata"]["resourceVersion"].as_str();
        let version = version.and_then(|version| version.parse().ok()).unwrap_or(1);
        let version = version.clamp(1, self.version);
        stamp(&mut object, version);
        self.insert(key, Entry { version, object: Arc::new(object), replica });
    }

    /// Answers what was there.
    fn insert(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        let collection = (key.0, key.1.clone());
        let before = self.objects.insert(key, entry);
        if before.is_none() {
            *self.counts.entry(collection).or_default() += 1;
        }
        before
    }

    /// An object as it is now. One that looks as before has not changed.
    pub(super) fn put(&mut self, key: Key, mut object: Value, replica: Option<ReplicaId>) {
        let before = self.objects.get(&key);
        if let Some(before) = before {
            stamp(&mut object, before.version);
            if *before.object == object {
                return;
            }
            // What has another uid is another object: the one before is gone.
            if before.object["metadata"]["uid"] != object["metadata"]["uid"] {
                self.remove(&key);
            }
        }
        let version = self.next();
        stamp(&mut object, version);
        let object = Arc::new(object);
        let resource = key.0;
        let entry = Entry { version, object: Arc::clone(&object), replica };
        let before = self.insert(key, entry).map(|entry| entry.object);
        self.push(Change { version, resource, before, object, gone: false, bytes: 0 });
    }

    /// An object that is gone.
    pub(super) fn remove(&mut self, key: &Key) {
        let Some(entry) = self.objects.remove(key) else { return };
        let collection = (key.0, key.1.clone());
        if let Some(count @ 2..) = self.counts.remove(&collection) {
            self.counts.insert(collection, count - 1);
        }
        let version = self.next();
        let mut last = (*entry.object).clone();
        stamp(&mut last, version);
        let before = Some(entry.object);
        let (resource, object) = (key.0, Arc::new(last));
        self.push(Change { version, resource, before, object, gone: true, bytes: 0 });
    }

    fn next(&mut self) -> u64 {
        self.version = (self.version + 1).max(self.applied.saturating_mul(PER_INDEX));
        self.version
    }

    fn push(&mut self, change: Change) {
        // What it was is what the change before it keeps.
        let bytes = weight(&change.object);
        self.bytes += bytes;
        self.changes.push_back(Arc::new(Change { bytes, ..change }));
        while self.changes.len() > KEPT || self.bytes > self.room {
            let Some(dropped) = self.changes.pop_front() else { return };
            self.bytes -= dropped.bytes;
            self.oldest = dropped.version;
        }
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Entry> {
        self.objects.get(key)
    }

    /// The objects of a resource by namespace and name, of one namespace or of all.
    pub(super) fn list<'h>(
        &'h self,
        resource: Resource,
        namespace: Option<&'h str>,
    ) -> impl Iterator<Item = (&'h Key, &'h Entry)> {
        self.list_after(resource, namespace, None, None)
    }

    /// As [`Self::list`], behind a place. Within a namespace, a name spares the look at all other objects.
    pub(super) fn list_after<'h>(
        &'h self,
        resource: Resource,
        namespace: Option<&'h str>,
        name: Option<&'h str>,
        after: Option<Key>,
    ) -> impl Iterator<Item = (&'h Key, &'h Entry)> {
        let name = name.filter(|_| namespace.is_some());
        let first = (
            resource,
            namespace.unwrap_or_default().to_owned(),
            name.unwrap_or_default().to_owned(),
        );
        let from =
            after.filter(|after| *after >= first).map_or(Bound::Included(first), Bound::Excluded);
        let within = move |key: &Key| {
            key.0 == resource
                && namespace.is_none_or(|one| key.1 == one)
                && name.is_none_or(|one| key.2 == one)
        };
        self.objects.range((from, Bound::Unbounded)).take_while(move |(key, _)| within(key))
    }

    /// How many objects [`Self::list`] has.
    pub(super) fn count(&self, resource: Resource, namespace: Option<&str>) -> usize {
        let all = self.counts.range((resource, namespace.unwrap_or_default().to_owned())..);
        let within = all
            .take_while(|(key, _)| key.0 == resource && namespace.is_none_or(|one| key.1 == one));
        within.map(|(_, count)| count).sum()
    }

    /// The changes of a resource after a version, some at a time, and the version up to which that is all. Whoever
    /// finds none has them all.
    ///
    /// # Errors
    /// When they are not kept any more.
    pub(super) fn since(
        &self,
        resource: Resource,
        version: u64,
        most: usize,
    ) -> Result<(Vec<Arc<Change>>, u64), ApiStatus> {
        if version < self.oldest {
            return Err(ApiStatus::expired(version, self.oldest));
        }
        let start = self.changes.partition_point(|change| change.version <= version);
        let (mut found, mut bytes) = (Vec::new(), 0);
        for change in self.changes.range(start..) {
            if change.resource != resource {
                continue;
            }
            if found.len() == most || bytes > TAKEN_BYTES {
                let reached = found.last().map_or(version, |last: &Arc<Change>| last.version);
                return Ok((found, reached));
            }
            bytes += change.bytes;
            found.push(Arc::clone(change));
        }
        Ok((found, self.version.max(version)))
    }
}

/// How much memory a value takes, about.
fn weight(value: &Value) -> usize {
    const NODE: usize = 48;
    NODE + match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(weight).sum(),
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| name.len() + weight(value)).sum()
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn maps() -> Resource {
        Resource::of_kind("v1", "ConfigMap").unwrap()
    }

    fn key(name: &str) -> Key {
        (maps(), "default".into(), name.into())
    }

    fn object(uid: &str, value: u32) -> Value {
        json!({"metadata": {"name": "a", "uid": uid}, "value": value})
    }

    #[test]
    fn changes_of_one_entry_have_versions_of_their_own_and_what_is_the_same_is_no_change() {
        let mut history = History::new(7);
        let start = history.version();
        history.reached(8);
        history.put(key("a"), object("u", 1), None);
        history.put(key("b"), object("v", 1), None);
        let first = history.get(&key("a")).unwrap().version;
        assert_eq!(first, 8 * PER_INDEX);
        assert_eq!(history.get(&key("b")).unwrap().version, first + 1);
        history.put(key("a"), object("u", 1), None);
        assert_eq!(history.get(&key("a")).unwrap().version, first);
        let (changes, reached) = history.since(maps(), start, 100).unwrap();
        assert_eq!((changes.len(), reached), (2, first + 1));
        let (rest, _) = history.since(maps(), first, 100).unwrap();
        assert_eq!(rest.len(), 1);
        assert_eq!(history.since(maps(), start, 1).unwrap().1, first);
    }

    #[test]
    fn an_object_of_the_same_name_with_another_uid_comes_after_the_end_of_the_first() {
        let mut history = History::new(1);
        let start = history.version();
        history.put(key("a"), object("u", 1), None);
        history.put(key("a"), object("w", 1), None);
        history.remove(&key("a"));
        let (changes, _) = history.since(maps(), start, 100).unwrap();
        let told: Vec<(bool, bool)> =
            changes.iter().map(|c| (c.before.is_some(), c.gone)).collect();
        assert_eq!(told, [(false, false), (true, true), (false, false), (true, true)]);
        assert!(changes.windows(2).all(|pair| pair[0].version < pair[1].version));
        for change in changes {
            assert_eq!(change.object["metadata"]["resourceVersion"], change.version.to_string());
        }
    }

    #[test]
    fn a_list_goes_on_behind_a_place_and_within_its_namespace() {
        let mut history = History::new(1);
        let other: Key = (maps(), "another".into(), "x".into());
        history.load(other.clone(), object("x", 1), None);
        for (name, uid, value) in
            [("a", "u", 1), ("a", "u", 2), ("a", "v", 1), ("b", "b", 1), ("c", "c", 1)]
        {
            history.put(key(name), object(uid, value), None);
        }
        history.remove(&key("b"));
        let counts = [None, Some("default"), Some("none")].map(|one| history.count(maps(), one));
        assert_eq!(counts, [3, 2, 0]);
        for (after, rest) in [(other, "ac"), (key("a"), "c"), (key("b"), "c"), (key("c"), "")] {
            let found = history.list_after(maps(), Some("default"), None, Some(after));
            assert_eq!(found.map(|(key, _)| &*key.2).collect::<String>(), rest);
        }
        let named = |name| history.list_after(maps(), Some("default"), Some(name), None).count();
        assert_eq!(["a", "b", "c"].map(named), [1, 0, 1]);
    }

    #[test]
    fn who_asks_for_what_is_not_kept_has_to_begin_anew() {
        let mut history = History::new(5);
        assert!(history.since(maps(), 1, 10).is_err());
        let start = history.version();
        for value in 0..=u32::try_from(KEPT).unwrap() {
            history.put(key("a"), object("u", value), None);
        }
        let refused = history.since(maps(), start, 10).unwrap_err();
        assert_eq!(refused.code(), 410);
        assert!(history.since(maps(), start + 1, 10).is_ok());
    }

    #[test]
    fn few_large_changes_push_out_others_as_many_small_ones_do() {
        let mut history = History::new(5);
        history.room = 10_000;
        let large = "x".repeat(3_000);
        for value in 0..9 {
            let metadata = json!({"name": "a", "uid": "u"});
            let object = json!({"metadata": metadata, "value": value, "data": large});
            history.put(key("a"), object, None);
        }
        assert!(history.bytes <= 10_000 && history.changes.len() == 2, "{}", history.bytes);
    }
}
