//! Secondary indexes and the resource ledger, derived from the tables.
//!
//! They are never stored. `apply` keeps them up to date, and an invariant recomputes and compares
//! them.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use muster_model::{
    JobId, JobKey, JobName, Namespace, NodeId, ObjectKey, Rank, ReplicaId, RequestId, Resources,
    RunNumber, Timestamp, Uid,
};

use crate::archive::ArchivedJob;
use crate::array::IndexGroup;
use crate::digest::Digest;
use crate::owners::Owners;
use crate::people::PeopleIndexes;
use crate::quota::Usage;
use crate::record::{
    Job, JobStatus, Node, Object, Replica, RequestRecord, RequestTime, Timer, TimerKey,
};
use crate::shared_gpus::SharedGpus;
use crate::table::Index;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Indexes {
    pub(crate) job_by_key: OrdMap<Arc<JobKey>, JobId>,
    pub(crate) job_by_uid: OrdMap<Arc<Uid>, JobId>,
    /// The earlier runs of each name, of whatever kind.
    pub(crate) earlier_runs: OrdMap<(Namespace, JobName), OrdSet<(RunNumber, JobId)>>,
    pub(crate) node_by_name: OrdMap<Arc<str>, NodeId>,
    /// The jobs that have a dependency with a name.
    pub(crate) dependents: OrdMap<(Namespace, JobName), OrdSet<JobId>>,
    /// The indexes of each array that have started and not succeeded.
    pub(crate) array_ranks: OrdMap<(JobId, IndexGroup), OrdSet<Rank>>,
    pub(crate) replicas_by_node: OrdMap<NodeId, OrdSet<ReplicaId>>,
    /// The ledger: the resources that are reserved on each node.
    pub(crate) reserved: OrdMap<NodeId, Resources>,
    /// The fractions of GPUs that are reserved besides `reserved`.
    pub(crate) shared_gpus: OrdMap<NodeId, SharedGpus>,
    pub(crate) due: OrdSet<(Timestamp, TimerKey)>,
    pub(crate) request_times: OrdSet<RequestTime>,
    pub(crate) object_by_uid: OrdMap<Uid, Arc<ObjectKey>>,
    pub(crate) owners: Owners,
    pub(crate) people: PeopleIndexes,
    /// See [`crate::State::access_digest`].
    pub(crate) access_digest: Digest,
    /// The quota usage of each namespace.
    pub(crate) usage: OrdMap<Namespace, Usage>,
}

/// The records that determine a job's quota usage.
pub(crate) type JobRecords<'j> = Option<(&'j Job, &'j JobStatus)>;

impl Indexes {
    pub(crate) fn node(&mut self, id: NodeId, old: Option<&Node>, new: Option<&Node>) {
        if let Some(old) = old {
            self.node_by_name.remove(old.name.as_str());
        }
        if let Some(new) = new {
            self.node_by_name.insert(new.name.as_str().into(), id);
        }
    }

    pub(crate) fn job(&mut self, id: JobId, old: Option<&Job>, new: Option<&Job>) {
        if let Some(old) = old {
            self.remove_names(id, &old.key, &old.uid);
            dependency_names(old).for_each(|name| remove_from(&mut self.dependents, &name, &id));
        }
        if let Some(new) = new {
            self.add_names(id, &new.key, &new.uid);
            for name in dependency_names(new) {
                self.dependents.entry(name).or_default().insert(id);
            }
        }
    }

    fn add_names(&mut self, id: JobId, key: &JobKey, uid: &Uid) {
        self.job_by_key.insert(Arc::new(key.clone()), id);
        self.job_by_uid.insert(Arc::new(uid.clone()), id);
        if let Some(number) = key.name.run() {
            let name = (key.namespace.clone(), key.name.without_run());
            self.earlier_runs.entry(name).or_default().insert((number, id));
        }
    }

    fn remove_names(&mut self, id: JobId, key: &JobKey, uid: &Uid) {
        self.job_by_key.remove(key);
        self.job_by_uid.remove(uid);
        if let Some(number) = key.name.run() {
            let name = (key.namespace.clone(), key.name.without_run());
            remove_from(&mut self.earlier_runs, &name, &(number, id));
        }
    }

    /// Updates the indexes after a job has entered or left the archive. It has no other records at
    /// that moment.
    pub(crate) fn archived(
        &mut self,
        id: JobId,
        old: Option<&ArchivedJob>,
        new: Option<&ArchivedJob>,
    ) {
        if let Some(old) = old {
            self.remove_names(id, &old.key, &old.uid);
            self.owners.set_owners(id, Vec::new(), Some((old.phase, old.status_version)));
            let mut usage = self.usage.remove(&old.key.namespace).unwrap_or_default();
            usage.discount_job(&old.key);
            if usage.has_jobs() {
                self.usage.insert(old.key.namespace.clone(), usage);
            }
        }
        if let Some(new) = new {
            self.add_names(id, &new.key, &new.uid);
            self.owners.set_owners(id, new.owners.clone(), Some((new.phase, new.status_version)));
            let usage = self.usage.entry(new.key.namespace.clone()).or_default();
            usage.count_job(&new.key);
        }
    }

    /// Updates the quota usage after a job or its status has changed.
    pub(crate) fn usage(&mut self, old: JobRecords<'_>, new: JobRecords<'_>) {
        let Some((job, _)) = old.or(new) else { return };
        // A job's namespace does not change.
        let mut usage = self.usage.remove(&job.key.namespace).unwrap_or_default();
        if let Some((job, status)) = old {
            usage.discount(job, status);
        }
        if let Some((job, status)) = new {
            usage.count(job, status);
        }
        if usage.has_jobs() {
            self.usage.insert(job.key.namespace.clone(), usage);
        }
    }

    /// Updates the indexes of an object. Each version comes with the Raft index that wrote it.
    pub(crate) fn object(
        &mut self,
        key: &ObjectKey,
        old: Option<(&Object, Index)>,
        new: Option<(&Object, Index)>,
    ) {
        let key = Arc::new(key.clone());
        if let Some((old, _)) = old {
            self.object_by_uid.remove(&old.uid);
        }
        if let Some((new, _)) = new {
            self.object_by_uid.insert(new.uid.clone(), Arc::clone(&key));
        }
        self.owners.object(&key, old, new);
    }

    /// `job` is the job that the replica belongs to; it is written before its replicas and deleted
    /// after them.
    pub(crate) fn replica(
        &mut self,
        id: ReplicaId,
        job: Option<&Job>,
        old: Option<&Replica>,
        new: Option<&Replica>,
    ) {
        let request = |replica: &Replica| {
            let role = job.map(|job| job.gang_of(replica.fence.attempt).role(replica.role));
            role.map(|role| role.pod.request()).unwrap_or_default()
        };
        if let Some(old) = old {
            remove_from(&mut self.replicas_by_node, &old.node, &id);
            if let Some(group) = old.index_group() {
                remove_from(&mut self.array_ranks, &(id.job, group), &id.rank);
            }
            if old.holds_resources {
                let rest = self.reserved.remove(&old.node).unwrap_or_default();
                self.reserve(old.node, rest.saturating_sub(&request(old)));
                self.change_shares(old, job, SharedGpus::remove);
            }
        }

        if let Some(new) = new {
            // A node may run thousands of an array's indexes, one after another.
            if new.index.is_none() || !new.phase.is_exited() {
                self.replicas_by_node.entry(new.node).or_default().insert(id);
            }
            if let Some(group) = new.index_group() {
                self.array_ranks.entry((id.job, group)).or_default().insert(id.rank);
            }
            if new.holds_resources {
                let mut sum = self.reserved.remove(&new.node).unwrap_or_default();
                sum.add(&request(new));
                self.reserve(new.node, sum);
                self.change_shares(new, job, SharedGpus::add);
            }
        }
    }

    fn change_shares(
        &mut self,
        replica: &Replica,
        job: Option<&Job>,
        change: fn(&mut SharedGpus, Option<u16>, u16),
    ) {
        let Some(job) = job else { return };
        if replica.shared_gpu.is_none() {
            return;
        }
        let mut gpus = self.shared_gpus.remove(&replica.node).unwrap_or_default();
        let role = job.gang_of(replica.fence.attempt).role(replica.role);
        change(&mut gpus, replica.shared_gpu, role.gpu_share());
        if !gpus.is_empty() {
            self.shared_gpus.insert(replica.node, gpus);
        }
    }

    fn reserve(&mut self, node: NodeId, sum: Resources) {
        if !sum.is_empty() {
            self.reserved.insert(node, sum);
        }
    }

    pub(crate) fn timer(&mut self, key: TimerKey, old: Option<&Timer>, new: Option<&Timer>) {
        if let Some(old) = old {
            self.due.remove(&(old.at, key));
        }
        if let Some(new) = new {
            self.due.insert((new.at, key));
        }
    }

    pub(crate) fn request(
        &mut self,
        id: RequestId,
        old: Option<&RequestRecord>,
        new: Option<&RequestRecord>,
    ) {
        if let Some(old) = old {
            self.request_times.remove(&(old.at, id));
        }
        if let Some(new) = new {
            self.request_times.insert((new.at, id));
        }
    }
}

fn dependency_names(job: &Job) -> impl Iterator<Item = (Namespace, JobName)> {
    let dependencies = job.gang.scheduling.dependencies.iter();
    dependencies.map(|dependency| (job.key.namespace.clone(), dependency.name.clone()))
}

/// Removes a value from the set of a key, and the key with its last value.
pub(crate) fn remove_from<K: Ord + Clone, V: Ord + Clone>(
    sets: &mut OrdMap<K, OrdSet<V>>,
    key: &K,
    value: &V,
) {
    if let Some(set) = sets.get_mut(key) {
        set.remove(value);
        if set.is_empty() {
            sets.remove(key);
        }
    }
}
