//! The state and its only mutation: applying committed changes.

use std::sync::Arc;

use muster_model::{
    GangPhase, JobId, JobKey, JobKind, JobName, MemberId, Namespace, NodeId, ObjectKey,
    RecentUsage, ReplicaId, Resources, StepOutputs, Timestamp, Uid, UserName,
};

use crate::archive::UnpackedJobs;
use crate::change::{Change, Changes, Write};
use crate::codec::CodecError;
use crate::digest::{self, Digest};
use crate::encryption::{Keys, decrypt_contents, decrypt_object};
use crate::index::Indexes;
use crate::owners::{Owned, OwnedIndex};
use crate::people::is_access_object;
use crate::quota::{Quota, Usage};
use crate::record::{Gang, Job, JobStatus, Member, Meta, Node, Object, Replica, TimerKey};
use crate::shared_gpus::SharedGpus;
use crate::table::{Index, Row, Table};

pub use crate::change::Tables;

/// The replicated state at one Raft index.
///
/// All members have the same state at the same index, because `apply` is deterministic and is the
/// only mutation. Cloning takes constant time and shares unchanged data, so a clone serves as a
/// snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct State {
    tables: Tables,
    indexes: Indexes,
    applied: Index,
    digest: Digest,
    unpacked: UnpackedJobs,
    keys: Keys,
}

// The compiler would otherwise visit every stored type again for each method of a gRPC service,
// because the lifetime bounds of `async_trait` turn its cache off.
#[allow(unsafe_code, reason = "the function in this block checks every field")]
const _: () = {
    // SAFETY: `_check_fields` compiles only if every field is `Send`.
    unsafe impl Send for State {}
    // SAFETY: `_check_fields` compiles only if every field is `Sync`.
    unsafe impl Sync for State {}

    fn _check_fields(state: State) -> impl Send + Sync {
        let State { tables, indexes, applied, digest, unpacked, keys } = state;
        (tables, indexes, applied, digest, unpacked, keys)
    }
};

/// The index that wrote a record, and the record's hash.
type Stamp = (Index, u128);

impl State {
    /// The empty state, before the first entry.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one committed entry. An entry without changes only moves the index.
    pub fn apply(&mut self, index: Index, changes: &Changes) {
        self.applied = index;
        self.unpacked = UnpackedJobs::default();
        for (change, write) in changes.pairs() {
            self.write(change, (index, digest::hash(index, write)));
        }
    }

    /// Puts or deletes a record, and updates the digest and the indexes.
    #[expect(clippy::too_many_lines, reason = "one arm for each table")]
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
                    self.digest.subtract(old.hash);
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
            Change::Archived(key, new) => {
                let old = replace!(archive, key, new).map(|old| old.value);
                self.indexes.archived(*key, old.as_deref(), new.as_deref());
            }
            Change::Gang(key, new) => {
                replace!(gangs, key, new);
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
                let new = new.as_ref().map(|new| decrypt_object(&self.keys, key, new));
                let old = replace!(objects, key, &new);
                if is_access_object(key) {
                    let digest = &mut self.indexes.access_digest;
                    digest.subtract(old.as_ref().map_or(0, |old| old.hash));
                    digest.add(if new.is_some() { hash } else { 0 });
                }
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
            Change::Allocation(key, new) => {
                replace!(allocations, key, new);
            }
            Change::UsageRecord(key, new) => {
                replace!(usage_records, key, new);
            }
            Change::DailyUsage(key, new) => {
                replace!(daily_usage, key, new);
            }
            Change::MonthlyUsage(key, new) => {
                replace!(monthly_usage, key, new);
            }
            Change::RecentUsage(key, new) => {
                replace!(recent_usage, key, new);
            }
            Change::Training(key, new) => {
                replace!(trainings, key, new);
            }
            Change::Provenance(key, new) => {
                replace!(provenances, key, new);
            }
            Change::SharedValue(key, new) => {
                replace!(shared_values, key, new);
            }
            Change::DeletedRun(key, new) => {
                replace!(deleted_runs, key, new);
            }
            Change::Curves(key, new) => {
                replace!(curves, key, new);
            }
            Change::Timeline(key, new) => {
                replace!(timelines, key, new);
            }
            Change::NamespaceAccount(key, new) => {
                replace!(namespace_accounts, key, new);
            }
            Change::Routing(key, new) => {
                replace!(routings, key, new);
            }
            Change::Scales(key, new) => {
                replace!(scales, key, new);
            }
            Change::Data(key, new) => {
                replace!(data, key, new);
            }
            Change::Storage(key, new) => {
                replace!(storages, key, new);
            }
            Change::Quorum(key, new) => {
                replace!(quorums, key, new);
            }
            Change::Contents(key, new) => {
                let new = new.as_ref().map(|new| decrypt_contents(&self.keys, *key, new));
                replace!(contents, key, &new);
            }
            Change::Encryption(key, new) => {
                replace!(encryption, key, new);
            }
            Change::Token(key, new) => {
                let old = replace!(tokens, key, new).map(|old| old.value);
                self.indexes.people.token(key, old.as_deref(), new.as_deref());
            }
            Change::Person(key, new) => {
                let old = replace!(people, key, new).map(|old| old.value);
                self.indexes.people.person(*key, old.as_deref(), new.as_deref());
            }
            Change::Revocation(key, new) => {
                replace!(revocations, key, new);
            }
            Change::Member(key, new) => {
                replace!(members, key, new);
            }
        }
    }

    /// Replaces a record that concerns encryption, and keeps its version.
    pub(crate) fn rewrite_in_place(&mut self, change: &Change) {
        let version = match change {
            Change::Object(key, _) => self.tables.objects.version(key),
            Change::Contents(key, _) => self.tables.contents.version(key),
            Change::Encryption(key, _) => self.tables.encryption.version(key),
            _ => None,
        };
        let version = version.unwrap_or(self.applied);
        self.write(change, (version, digest::hash(version, &change.write())));
    }

    /// The keys with which this member decrypts records.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    pub(crate) fn replace_keys(&mut self, keys: Keys) {
        self.keys = keys;
    }

    /// The tables, for reading.
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Returns the state that holds a job's records: this one, unless the job is archived.
    pub(crate) fn holder_of(&self, id: JobId) -> &Self {
        match self.tables.archive.get(&id) {
            Some(archived) => self.unpacked.get_or_unpack(id, archived),
            None => self,
        }
    }

    pub(crate) fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    /// The index of the entry applied last.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The digest of all records.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the cluster-wide counters.
    pub fn meta(&self) -> Meta {
        self.tables.meta.get(&()).cloned().unwrap_or_default()
    }

    /// The id of a job by its key, or by that of its run.
    pub fn job_id(&self, key: &JobKey) -> Option<JobId> {
        self.indexes.job_by_key.get(key).copied().or_else(|| self.current_run(key))
    }

    /// A job by its id.
    pub fn job(&self, id: JobId) -> Option<&Job> {
        self.tables_of(id).jobs.get(&id)
    }

    /// Returns the uid under which a job's metrics are stored. This is its first owner, such as a
    /// trial, so that the metrics outlive the job. A pipeline step uses its own uid, because a run
    /// has many steps.
    pub fn metrics_owner(&self, job: &Job) -> Uid {
        if job.gang.has_outputs() {
            return job.uid.clone();
        }
        let owner = self.owners_of(&Owned::Job(job.id)).first();
        owner.unwrap_or(&job.uid).clone()
    }

    /// The outputs of a step of a pipeline. They are empty until its replica has ended.
    pub fn step_outputs(&self, job: &Job) -> StepOutputs {
        self.tables.outputs.get(&job.id).cloned().unwrap_or_default()
    }

    /// Returns the quota usage of a namespace, or `None` if it has no jobs.
    pub fn usage(&self, namespace: &Namespace) -> Option<&Usage> {
        self.indexes.usage.get(namespace)
    }

    /// Returns the namespaces that have jobs.
    pub fn job_namespaces(&self) -> impl Iterator<Item = &Namespace> {
        self.indexes.usage.keys()
    }

    /// The recent usage of each user, without the attempts that are still running.
    pub fn recent_usage(&self) -> &Table<UserName, RecentUsage> {
        &self.tables.recent_usage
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
    pub fn job_by_uid(&self, uid: &Uid) -> Option<JobId> {
        self.indexes.job_by_uid.get(uid).copied()
    }

    /// Returns the key of the object with this uid.
    pub fn object_by_uid(&self, uid: &Uid) -> Option<&ObjectKey> {
        self.indexes.object_by_uid.get(uid).map(|key| &**key)
    }

    /// Returns the index of an owner's dependents, or `None` if it has none.
    pub fn owned_index(&self, owner: &Uid) -> Option<&OwnedIndex> {
        self.indexes.owners.owned.get(owner)
    }

    /// Returns an owner's dependents.
    pub fn owned(&self, owner: &Uid) -> impl Iterator<Item = Owned> {
        self.owned_index(owner).into_iter().flat_map(OwnedIndex::iter)
    }

    /// Returns the dependents of a job's pods, whose uids start with the job's uid.
    pub fn owned_by_replicas(&self, job: &Uid) -> impl Iterator<Item = Owned> {
        let first = Uid(format!("{job}-"));
        let prefix = first.0.clone();
        let owned = self.indexes.owners.owned.range::<_, Uid>(first..);
        let owned = owned.take_while(move |(owner, _)| owner.0.starts_with(&prefix));
        owned.flat_map(|(_, owned)| owned.iter())
    }

    /// Returns the uids of all owners, including those that no longer exist.
    pub fn owners(&self) -> impl Iterator<Item = &Uid> {
        self.indexes.owners.owned.keys()
    }

    /// Returns the uids of the owners of a job or an object.
    pub fn owners_of(&self, dependent: &Owned) -> &[Uid] {
        self.indexes.owners.of(dependent)
    }

    /// Returns the jobs and objects in a namespace.
    pub fn in_namespace(&self, namespace: &Namespace) -> impl Iterator<Item = Owned> {
        let name = JobName::new("a").expect("a letter is a name");
        let first = JobKey { namespace: namespace.clone(), kind: JobKind(String::new()), name };
        let job_namespace = namespace.clone();
        let object_namespace = namespace.clone();
        let jobs = self.indexes.job_by_key.range::<_, JobKey>(first..);
        let jobs = jobs.take_while(move |(key, _)| key.namespace == job_namespace);
        let jobs = jobs.map(|(_, id)| Owned::Job(*id));
        let resources = self.resources().into_iter();
        let objects = resources
            .flat_map(move |resource| self.objects_in(&resource, object_namespace.as_str()));
        jobs.chain(objects.map(|(key, _)| Owned::Object(key.clone())))
    }

    /// Returns the names of the resources that have objects.
    fn resources(&self) -> Vec<String> {
        let mut found: Vec<String> = Vec::new();
        loop {
            // Skip the objects of the previous resource: appending a NUL gives the next string in
            // sort order.
            let resource = found.last().map_or_else(String::new, |last| format!("{last}\0"));
            match self.tables.objects.range(first_key(&resource, "")..).next() {
                Some((key, _)) => found.push(key.resource.clone()),
                None => return found,
            }
        }
    }

    /// A job's status.
    pub fn status(&self, id: JobId) -> Option<&JobStatus> {
        self.tables_of(id).statuses.get(&id)
    }

    /// A job's gang.
    pub fn gang(&self, id: JobId) -> Option<&Gang> {
        self.tables_of(id).gangs.get(&id)
    }

    /// Whether a job waits for nodes. Katib and Kubeflow Pipelines call its trial or step running.
    pub fn is_queued(&self, id: JobId) -> bool {
        self.gang(id).is_some_and(|gang| gang.phase == GangPhase::Waiting)
    }

    /// A replica.
    pub fn replica(&self, id: ReplicaId) -> Option<&Replica> {
        self.tables_of(id.job).replicas.get(&id)
    }

    /// A job's replicas in the order of ranks.
    pub fn replicas_of(&self, job: JobId) -> impl Iterator<Item = (ReplicaId, &Replica)> {
        let id = |rank| ReplicaId { job, rank: muster_model::Rank(rank) };
        self.tables_of(job).replicas.range(id(0)..=id(u32::MAX)).map(|(id, replica)| (*id, replica))
    }

    /// A member of the coordinator.
    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.tables.members.get(&id)
    }

    /// A node.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.tables.nodes.get(&id)
    }

    /// The id of a node by its name.
    pub fn node_id(&self, name: &str) -> Option<NodeId> {
        self.indexes.node_by_name.get(name).copied()
    }

    /// Returns the replicas that were placed on a node, except the indexes of arrays that have
    /// exited.
    pub fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = ReplicaId> {
        self.indexes.replicas_by_node.get(&node).into_iter().flatten().copied()
    }

    /// Returns the sum of the reservations on a node. A shared GPU counts as a whole one.
    pub fn reserved(&self, node: NodeId) -> Resources {
        let mut reserved = self.indexes.reserved.get(&node).cloned().unwrap_or_default();
        if let Some(shared) = self.indexes.shared_gpus.get(&node) {
            reserved.add(&shared.devices());
        }
        reserved
    }

    /// Returns the GPUs of a node that replicas share.
    pub fn shared_gpus(&self, node: NodeId) -> SharedGpus {
        self.indexes.shared_gpus.get(&node).cloned().unwrap_or_default()
    }

    /// When the next timer is due.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.indexes.due.get_min().map(|(at, _)| *at)
    }

    /// The timers that are due at `now`, the earliest first.
    pub(crate) fn due(&self, now: Timestamp) -> impl Iterator<Item = TimerKey> {
        self.indexes.due.iter().take_while(move |(at, _)| *at <= now).map(|(_, key)| *key)
    }

    /// Returns a job's resource version: the latest index that changed its API object.
    pub fn job_version(&self, id: JobId) -> Index {
        let tables = self.tables_of(id);
        [tables.jobs.version(&id), tables.statuses.version(&id), tables.gangs.version(&id)]
            .into_iter()
            .flatten()
            .max()
            .unwrap_or_default()
    }

    /// Returns every record as a put, with the index that wrote it. Used for snapshots and to
    /// rebuild the record store.
    pub fn export(&self) -> impl Iterator<Item = (Index, Write)> + '_ {
        self.tables.export()
    }

    /// Builds the state at index `applied` from `rows`, which must be sorted by table and key.
    ///
    /// # Errors
    /// A row cannot be decoded.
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
