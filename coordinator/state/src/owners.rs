//! An index of the `metadata.ownerReferences` of jobs and resources.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use muster_model::{JobId, JobPhase, ObjectKey, Uid};
use serde::Deserialize;

use crate::record::Object;
use crate::table::Index;

/// A job or a resource that has owners.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owned {
    /// A job.
    Job(JobId),
    /// A resource.
    Object(ObjectKey),
}

/// The dependents of one owner. They are grouped by phase, so that the few active ones can be
/// listed and the many finished ones counted without visiting each.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OwnedIndex {
    jobs: BTreeMap<JobPhase, OrdSet<(Index, JobId)>>,
    objects: BTreeMap<GroupKey, OrdSet<(Index, Arc<ObjectKey>)>>,
}

/// Identifies the objects of one resource in one phase.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    resource: String,
    phase: String,
}

impl OwnedIndex {
    /// How many jobs are in a phase.
    pub fn count(&self, phase: JobPhase) -> usize {
        self.jobs.get(&phase).map_or(0, OrdSet::len)
    }

    /// The jobs in a phase, oldest change of status first.
    pub fn jobs(&self, phase: JobPhase) -> impl Iterator<Item = JobId> {
        self.jobs.get(&phase).into_iter().flatten().map(|(_, job)| *job)
    }

    /// How many objects of a resource are in a phase.
    pub fn count_objects(&self, resource: &str, phase: &str) -> usize {
        self.group(resource, phase).map_or(0, OrdSet::len)
    }

    /// Returns the objects of a resource in a phase that have changed after `since`, oldest change
    /// first.
    pub fn objects_since(
        &self,
        resource: &str,
        phase: &str,
        since: Index,
    ) -> impl DoubleEndedIterator<Item = &ObjectKey> {
        let empty = String::new;
        let first_key = ObjectKey { resource: empty(), namespace: empty(), name: empty() };
        let first = (Index(since.0 + 1), Arc::new(first_key));
        let objects = self.group(resource, phase).into_iter();
        objects.flat_map(move |objects| objects.range(first.clone()..)).map(|(_, key)| &**key)
    }

    /// Returns all owned objects.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectKey> {
        self.objects.values().flatten().map(|(_, key)| &**key)
    }

    fn group(&self, resource: &str, phase: &str) -> Option<&OrdSet<(Index, Arc<ObjectKey>)>> {
        self.objects.get(&GroupKey { resource: resource.into(), phase: phase.into() })
    }

    /// Returns all owned jobs and objects.
    pub fn iter(&self) -> impl Iterator<Item = Owned> {
        let jobs = self.jobs.values().flatten().map(|(_, job)| Owned::Job(*job));
        jobs.chain(self.objects().map(|key| Owned::Object(key.clone())))
    }

    fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.objects.is_empty()
    }
}

/// A job's phase, and the index that last wrote its status.
type VersionedPhase = Option<(JobPhase, Index)>;

/// Maps dependents to their owners, and owners to their dependents.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Owners {
    /// Contains only jobs that have owners.
    of_jobs: OrdMap<JobId, Arc<[Uid]>>,
    of_objects: OrdMap<Arc<ObjectKey>, Arc<[Uid]>>,
    pub(crate) owned: OrdMap<Uid, OwnedIndex>,
}

impl Owners {
    pub(crate) fn of(&self, dependent: &Owned) -> &[Uid] {
        match dependent {
            Owned::Job(job) => self.of_jobs.get(job),
            Owned::Object(key) => self.of_objects.get(key),
        }
        .map_or(&[], |owners| owners)
    }

    /// Updates the index after a job was written or deleted.
    pub(crate) fn job(&mut self, id: JobId, manifest: Option<&str>, status: VersionedPhase) {
        self.set_owners(id, manifest.map(owners_in).unwrap_or_default(), status);
    }

    /// Replaces the owners of a job.
    pub(crate) fn set_owners(&mut self, id: JobId, owners: Vec<Uid>, status: VersionedPhase) {
        if *self.of(&Owned::Job(id)) == *owners {
            return;
        }
        self.status(id, status, None);
        if owners.is_empty() {
            self.of_jobs.remove(&id);
        } else {
            self.of_jobs.insert(id, owners.into());
        }
        self.status(id, None, status);
    }

    /// Updates the index after a job's status was written.
    pub(crate) fn status(&mut self, id: JobId, old: VersionedPhase, new: VersionedPhase) {
        let Some(owners) = self.of_jobs.get(&id).cloned() else { return };
        for owner in &*owners {
            self.change(owner, |owned| {
                if let Some((phase, index)) = old
                    && let Some(jobs) = owned.jobs.get_mut(&phase)
                {
                    jobs.remove(&(index, id));
                    if jobs.is_empty() {
                        owned.jobs.remove(&phase);
                    }
                }
                if let Some((phase, index)) = new {
                    owned.jobs.entry(phase).or_default().insert((index, id));
                }
            });
        }
    }

    /// Updates the index after a resource was written or deleted.
    pub(crate) fn object(
        &mut self,
        key: &Arc<ObjectKey>,
        before: Option<(&Object, Index)>,
        now: Option<(&Object, Index)>,
    ) {
        let old = self.of_objects.get(key).cloned().unwrap_or_else(|| [].into());
        let owners: Arc<[Uid]> = match (before, now) {
            // Avoid parsing unchanged JSON, which would dominate the cost of the write.
            (Some((before, _)), Some((now, _))) if before.json == now.json => Arc::clone(&old),
            (_, now) => now.map(|(now, _)| owners_in(&now.json)).unwrap_or_default().into(),
        };

        let group = |object: &Object| GroupKey {
            resource: key.resource.clone(),
            phase: object.phase.clone(),
        };
        for owner in &*old {
            let Some((before, index)) = before else { continue };
            self.change(owner, |owned| {
                let group = group(before);
                if let Some(objects) = owned.objects.get_mut(&group) {
                    objects.remove(&(index, Arc::clone(key)));
                    if objects.is_empty() {
                        owned.objects.remove(&group);
                    }
                }
            });
        }

        for owner in &*owners {
            let Some((now, index)) = now else { continue };
            self.change(owner, |owned| {
                owned.objects.entry(group(now)).or_default().insert((index, Arc::clone(key)));
            });
        }

        if owners.is_empty() {
            self.of_objects.remove(key);
        } else {
            self.of_objects.insert(Arc::clone(key), owners);
        }
    }

    fn change(&mut self, owner: &Uid, change: impl FnOnce(&mut OwnedIndex)) {
        let mut owned = self.owned.remove(owner).unwrap_or_default();
        change(&mut owned);
        if !owned.is_empty() {
            self.owned.insert(owner.clone(), owned);
        }
    }
}

/// Returns the distinct owner uids in an object's JSON.
fn owners_in(json: &str) -> Vec<Uid> {
    #[derive(Deserialize)]
    struct Reference {
        uid: Uid,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Metadata {
        #[serde(default)]
        owner_references: Vec<Reference>,
    }
    #[derive(Deserialize)]
    struct Object {
        metadata: Metadata,
    }
    // Few objects have owners, and parsing every object would dominate the cost of a write.
    if !json.contains("\"ownerReferences\"") {
        return Vec::new();
    }
    // `apply()` cannot refuse. An unreadable object has no owners, so it is never collected.
    let owners = serde_json::from_str(json).map(|object: Object| object.metadata.owner_references);
    let mut owners: Vec<Uid> =
        owners.unwrap_or_default().into_iter().map(|owner| owner.uid).collect();
    owners.sort();
    owners.dedup();
    owners
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_read_from_the_object_alone() {
        let uid = |text: &str| Uid(text.into());
        let owned = r#"{"metadata": {"name": "a", "ownerReferences": [{"uid": "b", "kind": "X"}, {"uid": "a"}, {"uid": "b"}]}}"#;
        assert_eq!(owners_in(owned), [uid("a"), uid("b")]);
        for none in [
            r#"{"metadata": {"name": "a"}}"#,
            r#"{"metadata": {"name": "a"}, "data": {"x": "\"ownerReferences\""}}"#,
            r#"{"metadata": {"ownerReferences": null}}"#,
            "",
        ] {
            assert_eq!(owners_in(none), [], "{none}");
        }
    }

    #[test]
    fn jobs_are_counted_by_phase_and_found_by_their_last_change() {
        let mut owners = Owners::default();
        let owner = Uid("o".into());
        let manifest = r#"{"metadata":{"ownerReferences":[{"uid":"o"}]}}"#;
        let at = |phase, index| Some((phase, Index(index)));
        for id in 1..=3 {
            owners.job(JobId(id), Some(manifest), None);
            owners.status(JobId(id), None, at(JobPhase::Running, id));
        }
        owners.status(JobId(2), at(JobPhase::Running, 2), at(JobPhase::Succeeded, 9));
        let owned = owners.owned.get(&owner).unwrap();
        assert_eq!((owned.count(JobPhase::Running), owned.count(JobPhase::Succeeded)), (2, 1));
        assert_eq!(owned.jobs(JobPhase::Running).collect::<Vec<_>>(), [JobId(1), JobId(3)]);
        assert_eq!(owned.iter().count(), 3);
        owners.job(JobId(1), Some("{}"), at(JobPhase::Running, 1));
        owners.job(JobId(2), None, at(JobPhase::Succeeded, 9));
        owners.status(JobId(3), at(JobPhase::Running, 3), None);
        owners.job(JobId(3), None, None);
        assert_eq!(owners, Owners::default(), "nothing is left behind");
    }
}
