//! The state and its only mutation: applying committed changes.

use std::sync::Arc;

use muster_model::{
    JobId, JobKey, JobKind, JobName, MemberId, Namespace, NodeId, ObjectKey, ReplicaId, Resources,
    StepOutputs, Timestamp, Uid,
};

use crate::change::{Change, Changes, Write};
use crate::codec::CodecError;
use crate::digest::{self, Digest};
use crate::index::Indexes;
use crate::owners::{Owned, Possessions};
use crate::quota::{Quota, Usage};
use crate::record::{Gang, Job, JobStatus, Member, Meta, Node, Object, Replica, TimerKey};
use crate::table::{Index, Row};

pub use crate::change::Tables;

/// Everything that Muster knows, at one Raft index.
///
/// Equal on every member at equal index: `apply` is the only mutation, and it is mechanical. A copy takes constant time and
/// shares what neither side changes: it is a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct State {
    tables: Tables,
    indexes: Indexes,
    applied: Index,
    digest: Digest,
}

/// The index that wrote a record, and the record's hash.
type Stamp = (Index, u128);

impl State {
    /// The empty state, before the first entry.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one committed entry. An entry without changes only moves the index.
    pub fn apply(&mut self, index: Index, changes: &Changes) {
        self.applied = index;
        for (change, write) in changes.pairs() {
            self.write(change, (index, digest::hash(index, write)));
        }
    }

    /// Puts or deletes a record, and keeps digest and look-ups in step.
    fn write(&mut self, change: &Change, (version, hash): Stamp) {
        macro_rules! replace {
            ($table:ident, $key:expr, $new:expr) => {{
                let old = match $new {
                    Some(new) => {
                        self.digest.add(hash);
                        let row = Row { version, hash, value: Arc::clone(new) };
                        self.tables.$table.put(Clone::clone($key), row)
                    }
                    None => self.tables.$table.remove($key),
                };
                if let Some(old) = &old {
                    self.digest.take(old.hash);
                }
                old
            }};
        }
        match change {
            Change::Meta(key, new) => {
                replace!(meta, key, new);
            }
            Change::Node(key, new) => {
                let old = replace!(nodes, key, new).map(|old| old.value);
                self.indexes.node(*key, old.as_deref(), new.as_deref());
            }
            Change::Job(key, new) => {
                let old = replace!(jobs, key, new).map(|old| old.value);
                self.indexes.job(*key, old.as_deref(), new.as_deref());
                let status = self.tables.statuses.get(key);
                self.indexes.usage(old.as_deref().zip(status), new.as_deref().zip(status));
                let status =
                    self.tables.statuses.row(key).map(|row| (row.value.phase, row.version));
                self.indexes.owners.job(*key, new.as_ref().map(|job| &*job.manifest), status);
            }
            Change::Status(key, new) => {
                let old = replace!(statuses, key, new);
                let job = self.tables.jobs.get(key);
                let before = old.as_ref().map(|old| &*old.value);
                self.indexes.usage(job.zip(before), job.zip(new.as_deref()));
                let old = old.map(|old| (old.value.phase, old.version));
                let new = new.as_ref().map(|new| (new.phase, version));
                self.indexes.owners.status(*key, old, new);
            }
            Change::Gang(key, new) => {
                replace!(gangs, key, new);
                self.indexes.gang(*key, new.as_deref());
            }
            Change::Replica(key, new) => {
                let old = replace!(replicas, key, new).map(|old| old.value);
                let job = self.tables.jobs.get(&key.job);
                self.indexes.replica(*key, job, old.as_deref(), new.as_deref());
            }
            Change::Timer(key, new) => {
                let old = replace!(timers, key, new).map(|old| old.value);
                self.indexes.timer(*key, old.as_deref(), new.as_deref());
            }
            Change::Request(key, new) => {
                let old = replace!(requests, key, new).map(|old| old.value);
                self.indexes.request(*key, old.as_deref(), new.as_deref());
            }
            Change::Event(key, new) => {
                replace!(events, key, new);
            }
            Change::Object(key, new) => {
                let old = replace!(objects, key, new);
                let old = old.as_ref().map(|old| (&*old.value, old.version));
                self.indexes.object(key, old, new.as_deref().map(|new| (new, version)));
            }
            Change::ObjectEvent(key, new) => {
                replace!(object_events, key, new);
            }
            Change::Metrics(key, new) => {
                replace!(metrics, key, new);
            }
            Change::Outputs(key, new) => {
                replace!(outputs, key, new);
            }
            Change::Training(key, new) => {
                replace!(trainings, key, new);
            }
            Change::Timeline(key, new) => {
                replace!(timelines, key, new);
            }
            Change::Quorum(key, new) => {
                replace!(quorums, key, new);
            }
            Change::Contents(key, new) => {
                replace!(contents, key, new);
            }
            Change::Token(key, new) => {
                replace!(tokens, key, new);
            }
            Change::Revocation(key, new) => {
                replace!(revocations, key, new);
            }
            Change::Member(key, new) => {
                replace!(members, key, new);
            }
        }
    }

    /// The tables, for reading.
    #[must_use]
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    pub(crate) fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    /// The index of the entry applied last.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The digest of all records.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// The counters.
    #[must_use]
    pub fn meta(&self) -> Meta {
        self.tables.meta.get(&()).cloned().unwrap_or_default()
    }

    /// The id of a job by its key.
    #[must_use]
    pub fn job_id(&self, key: &JobKey) -> Option<JobId> {
        self.indexes.job_by_key.get(key).copied()
    }

    /// A job by its id.
    #[must_use]
    pub fn job(&self, id: JobId) -> Option<&Job> {
        self.tables.jobs.get(&id)
    }

    /// Whose metrics those of a job are: its first owner's, such as a trial's, which stays when the job is gone. What a step of a
    /// pipeline gives is its own, because a run has many.
    #[must_use]
    pub fn measured_for(&self, job: &Job) -> Uid {
        if job.gang.has_outputs() {
            return job.uid.clone();
        }
        let owner = self.owners_of(&Owned::Job(job.id)).first();
        owner.unwrap_or(&job.uid).clone()
    }

    /// The outputs of a step of a pipeline. They are empty until its replica has ended.
    #[must_use]
    pub fn step_outputs(&self, job: &Job) -> StepOutputs {
        let stored_as_metrics =
            || self.tables.metrics.get(&job.uid).map(|metrics| StepOutputs::from_metrics(metrics));
        self.tables.outputs.get(&job.id).cloned().or_else(stored_as_metrics).unwrap_or_default()
    }

    /// What counts against the quotas of a namespace; `None`: nothing.
    #[must_use]
    pub fn usage(&self, namespace: &Namespace) -> Option<&Usage> {
        self.indexes.usage.get(namespace)
    }

    /// The quotas of a namespace.
    pub fn quotas(&self, namespace: &str) -> impl Iterator<Item = (&ObjectKey, &Quota)> {
        let quotas = self.objects_in("resourcequotas", namespace);
        quotas.filter_map(|(key, object)| Some((key, object.quota.as_ref()?)))
    }

    /// Returns the objects of a resource in all namespaces, ordered by namespace and name.
    pub fn objects_of<'s>(
        &'s self,
        resource: &str,
    ) -> impl DoubleEndedIterator<Item = (&'s ObjectKey, &'s Object)> + use<'s> {
        // Appending a NUL gives the next string in sort order.
        self.tables.objects.range(first_key(resource, "")..first_key(&format!("{resource}\0"), ""))
    }

    /// Returns the objects of a resource in one namespace, ordered by name.
    pub fn objects_in<'s>(
        &'s self,
        resource: &str,
        namespace: &str,
    ) -> impl DoubleEndedIterator<Item = (&'s ObjectKey, &'s Object)> + use<'s> {
        let end = first_key(resource, &format!("{namespace}\0"));
        self.tables.objects.range(first_key(resource, namespace)..end)
    }

    /// A job by its uid.
    #[must_use]
    pub fn job_by_uid(&self, uid: &Uid) -> Option<JobId> {
        self.indexes.job_by_uid.get(uid).copied()
    }

    /// A resource by its uid.
    #[must_use]
    pub fn object_by_uid(&self, uid: &Uid) -> Option<&ObjectKey> {
        self.indexes.object_by_uid.get(uid).map(|key| &**key)
    }

    /// What somebody owns; `None`: nothing.
    #[must_use]
    pub fn possessions(&self, owner: &Uid) -> Option<&Possessions> {
        self.indexes.owners.owned.get(owner)
    }

    /// What somebody owns.
    pub fn owned(&self, owner: &Uid) -> impl Iterator<Item = Owned> {
        self.possessions(owner).into_iter().flat_map(Possessions::iter)
    }

    /// What the pods of a job's replicas own: their uids begin with the job's.
    pub fn owned_by_replicas(&self, job: &Uid) -> impl Iterator<Item = Owned> {
        let first = Uid(format!("{job}-"));
        let prefix = first.0.clone();
        let owned = self.indexes.owners.owned.range::<_, Uid>(first..);
        let owned = owned.take_while(move |(owner, _)| owner.0.starts_with(&prefix));
        owned.flat_map(|(_, owned)| owned.iter())
    }

    /// Everybody who owns something, whether they are there or not.
    pub fn owners(&self) -> impl Iterator<Item = &Uid> {
        self.indexes.owners.owned.keys()
    }

    /// The owners of a job or a resource.
    #[must_use]
    pub fn owners_of(&self, thing: &Owned) -> &[Uid] {
        self.indexes.owners.of(thing)
    }

    /// The jobs and resources in a namespace.
    pub fn in_namespace(&self, namespace: &Namespace) -> impl Iterator<Item = Owned> {
        let name = JobName::new("a").expect("a letter is a name");
        let first = JobKey { namespace: namespace.clone(), kind: JobKind(String::new()), name };
        let (of_jobs, of_objects) = (namespace.clone(), namespace.clone());
        let jobs = self.indexes.job_by_key.range::<_, JobKey>(first..);
        let jobs = jobs.take_while(move |(key, _)| key.namespace == of_jobs);
        let jobs = jobs.map(|(_, id)| Owned::Job(*id));
        let resources = self.resources().into_iter();
        let objects =
            resources.flat_map(move |resource| self.objects_in(&resource, of_objects.as_str()));
        jobs.chain(objects.map(|(key, _)| Owned::Object(key.clone())))
    }

    /// The resources that there are objects of.
    fn resources(&self) -> Vec<String> {
        let mut found: Vec<String> = Vec::new();
        loop {
            // Behind everything of the last one: no name has a character that sorts after this.
            let resource = found.last().map_or_else(String::new, |last| format!("{last}\0"));
            match self.tables.objects.range(first_key(&resource, "")..).next() {
                Some((key, _)) => found.push(key.resource.clone()),
                None => return found,
            }
        }
    }

    /// A job's progress.
    #[must_use]
    pub fn status(&self, id: JobId) -> Option<&JobStatus> {
        self.tables.statuses.get(&id)
    }

    /// A job's gang.
    #[must_use]
    pub fn gang(&self, id: JobId) -> Option<&Gang> {
        self.tables.gangs.get(&id)
    }

    /// A replica.
    #[must_use]
    pub fn replica(&self, id: ReplicaId) -> Option<&Replica> {
        self.tables.replicas.get(&id)
    }

    /// A job's replicas in the order of ranks.
    pub fn replicas_of(&self, job: JobId) -> impl Iterator<Item = (ReplicaId, &Replica)> {
        let id = |rank| ReplicaId { job, rank: muster_model::Rank(rank) };
        self.tables.replicas.range(id(0)..=id(u32::MAX)).map(|(id, replica)| (*id, replica))
    }

    /// A member of the coordinator.
    #[must_use]
    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.tables.members.get(&id)
    }

    /// A node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.tables.nodes.get(&id)
    }

    /// The id of a node by its name.
    #[must_use]
    pub fn node_id(&self, name: &str) -> Option<NodeId> {
        self.indexes.node_by_name.get(name).copied()
    }

    /// The replicas that were placed on a node, whatever their phase.
    pub fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = ReplicaId> {
        self.indexes.replicas_by_node.get(&node).into_iter().flatten().copied()
    }

    /// What is reserved on a node: the sum over the replicas that hold their request.
    #[must_use]
    pub fn reserved(&self, node: NodeId) -> Resources {
        self.indexes.reserved.get(&node).cloned().unwrap_or_default()
    }

    /// When the next timer is due.
    #[must_use]
    pub fn next_due(&self) -> Option<Timestamp> {
        self.indexes.due.get_min().map(|(at, _)| *at)
    }

    /// The timers that are due at `now`, the earliest first.
    pub(crate) fn due(&self, now: Timestamp) -> impl Iterator<Item = TimerKey> {
        self.indexes.due.iter().take_while(move |(at, _)| *at <= now).map(|(_, key)| *key)
    }

    /// The latest index that changed anything of what a job's object shows: its resource version.
    #[must_use]
    pub fn job_version(&self, id: JobId) -> Index {
        let tables = &self.tables;
        [tables.jobs.version(&id), tables.statuses.version(&id), tables.gangs.version(&id)]
            .into_iter()
            .flatten()
            .max()
            .unwrap_or_default()
    }

    /// Every record as the put that would write it, with the index that did. What a snapshot and
    /// a rebuilt record store hold.
    pub fn export(&self) -> impl Iterator<Item = (Index, Write)> + '_ {
        self.tables.export()
    }

    /// The state that `rows`, in the order of their tables and keys, make up at index `applied`.
    ///
    /// # Errors
    /// When a row does not decode.
    pub fn import(
        applied: Index,
        rows: impl IntoIterator<Item = (Index, Write)>,
    ) -> Result<Self, CodecError> {
        let mut state = Self::new();
        for (version, write) in rows {
            let change = Change::read(&write)?;
            state.write(&change, (version, digest::hash(version, &write)));
        }
        state.applied = applied;
        Ok(state)
    }
}

/// Returns the key that sorts before all objects of a resource in a namespace.
fn first_key(resource: &str, namespace: &str) -> ObjectKey {
    ObjectKey { resource: resource.into(), namespace: namespace.into(), name: String::new() }
}
