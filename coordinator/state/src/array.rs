//! The records of arrays, and the queries about them. [`crate::lifecycle::array`] has the
//! transitions.
//!
//! An index has a replica record from its first start on. Indexes start in the order of their
//! ranks, except for those that are cancelled. No query here reads the records of the indexes that
//! have succeeded.

use muster_model::{
    Admission, Demand, GangPhase, Indexes, JobId, Millis, PlacedReplica, Rank, RankSet, ReplicaId,
    RoleIndex, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::record::{Job, JobStatus, Replica};
use crate::state::State;

/// What an array remembers about one of its indexes, over all its runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexRun {
    pub phase: IndexPhase,
    /// When the index was last placed.
    pub since: Timestamp,
    /// The running time of the runs that were evicted or preempted since the last failure.
    pub earlier_run_time: Millis,
    pub failures: u32,
}

/// The phase of an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexPhase {
    /// The index holds a slot.
    Active,
    /// The index was told to stop, within `grace` or else its pod's grace period.
    Stopping {
        cause: IndexStop,
        grace: Option<Millis>,
    },
    /// The index has failed, and may start again at this time.
    Backoff {
        until: Timestamp,
    },
    /// The index waits for a slot to run again.
    Pending,
    Succeeded,
    /// The index has failed and is not retried.
    Failed,
    Cancelled,
}

/// Why a single index is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexStop {
    Evicted,
    Preempted,
    /// The index has reached its time limit.
    Overdue,
    Cancelled,
    /// The index has been stuck for its `hang-after`.
    Hung,
}

/// A group of phases by which indexes can be listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum IndexGroup {
    /// The indexes that count against the array's parallelism.
    InProgress,
    Pending,
    Failed,
}

impl IndexPhase {
    fn group(self) -> Option<IndexGroup> {
        match self {
            Self::Active | Self::Stopping { .. } | Self::Backoff { .. } => {
                Some(IndexGroup::InProgress)
            }
            Self::Pending => Some(IndexGroup::Pending),
            Self::Failed => Some(IndexGroup::Failed),
            Self::Succeeded | Self::Cancelled => None,
        }
    }
}

impl Replica {
    /// The phase of the replica's index, if it belongs to an array.
    pub fn index_phase(&self) -> Option<IndexPhase> {
        self.index.as_ref().map(|index| index.phase)
    }

    pub(crate) fn index_group(&self) -> Option<IndexGroup> {
        self.index_phase()?.group()
    }

    /// Whether the replica is an index that was told to stop while its array runs on.
    pub(crate) fn is_stopping_index(&self) -> bool {
        matches!(self.index_phase(), Some(IndexPhase::Stopping { .. }))
    }
}

impl IndexRun {
    /// When the index reaches a time limit.
    pub(crate) fn deadline(&self, limit: Option<Millis>) -> Option<Timestamp> {
        Some(self.since.plus(Millis(limit?.0.saturating_sub(self.earlier_run_time.0))))
    }

    /// When the array's timer has to act on this index.
    pub(crate) fn due(&self, limit: Option<Millis>) -> Option<Timestamp> {
        match self.phase {
            IndexPhase::Active => self.deadline(limit),
            IndexPhase::Backoff { until } => Some(until),
            _ => None,
        }
    }
}

/// The running time that an array asks for each of its indexes.
pub(crate) fn own_index_limit(job: &Job, status: &JobStatus) -> Option<Millis> {
    let array = job.gang.scheduling.array?;
    status.extension.own.or(array.time_limit)
}

/// The lower of an index's own time limit and that of its admission.
pub(crate) fn index_time_limit(
    job: &Job,
    status: &JobStatus,
    admission: Option<&Admission>,
) -> Option<Millis> {
    let of_queue = admission.and_then(|admission| admission.time_limit);
    own_index_limit(job, status).into_iter().chain(of_queue).min()
}

impl State {
    /// The indexes of an array that are in a group of phases, in the order of ranks.
    pub fn indexes_in(
        &self,
        job: JobId,
        group: IndexGroup,
    ) -> impl Iterator<Item = (ReplicaId, &Replica)> {
        let ranks = self.holder_of(job).indexes().array_ranks.get(&(job, group));
        let ranks = ranks.into_iter().flatten();
        ranks.filter_map(move |rank| {
            let id = ReplicaId { job, rank: *rank };
            Some((id, self.replica(id)?))
        })
    }

    /// A job's replicas that have not exited, in the order of ranks.
    pub fn live_replicas_of(&self, job: JobId) -> impl Iterator<Item = (ReplicaId, &Replica)> {
        let is_array = self.job(job).is_some_and(|job| job.gang.scheduling.array.is_some());
        let of_gang = (!is_array).then(|| self.replicas_of(job)).into_iter().flatten();
        let replicas = of_gang.chain(self.indexes_in(job, IndexGroup::InProgress));
        replicas.filter(|(_, replica)| !replica.phase.is_exited())
    }

    /// The rank after the last index that has started.
    pub(crate) fn next_new_rank(&self, job: JobId) -> u32 {
        let id = |rank| ReplicaId { job, rank: Rank(rank) };
        let last = self.tables_of(job).replicas.range(id(0)..=id(u32::MAX)).next_back();
        last.map_or(0, |(id, _)| id.rank.0 + 1)
    }

    /// When the last index that has started was placed.
    fn last_index_start(&self, job: JobId) -> Option<Timestamp> {
        let rank = Rank(self.next_new_rank(job).checked_sub(1)?);
        Some(self.replica(ReplicaId { job, rank })?.index.as_ref()?.since)
    }

    /// The indexes of an array that wait for their first start.
    pub(crate) fn unstarted_indexes(&self, id: JobId) -> RankSet {
        let Some((job, status)) = self.job(id).zip(self.status(id)) else {
            return RankSet::default();
        };
        let new = RankSet::from(self.next_new_rank(id)..job.gang.size());
        new.union(&status.reopened_indexes).difference(&status.cancelled_indexes)
    }

    /// The indexes of an array that have neither ended nor been cancelled.
    pub fn unfinished_indexes(&self, id: JobId) -> RankSet {
        let groups = [IndexGroup::InProgress, IndexGroup::Pending].into_iter();
        let started = groups.flat_map(|group| self.indexes_in(id, group)).map(|(id, _)| id.rank);
        self.unstarted_indexes(id).union(&started.collect())
    }

    /// The indexes of an array that have failed and are not retried.
    pub fn failed_indexes(&self, id: JobId) -> RankSet {
        self.indexes_in(id, IndexGroup::Failed).map(|(id, _)| id.rank).collect()
    }

    pub fn succeeded_indexes(&self, id: JobId) -> RankSet {
        let Some(status) = self.status(id) else { return RankSet::default() };
        let others = self.unfinished_indexes(id).union(&self.failed_indexes(id));
        RankSet::from(0..self.next_new_rank(id))
            .difference(&others.union(&status.cancelled_indexes))
    }

    fn count_indexes(&self, id: JobId, group: IndexGroup) -> u32 {
        self.indexes().array_ranks.get(&(id, group)).map_or(0, |ranks| ranks.len() as u32)
    }

    /// How many indexes of an active array wait for a slot or for their turn.
    fn waiting_indexes(&self, id: JobId) -> u32 {
        let phase = self.gang(id).map(|gang| gang.phase);
        if !matches!(phase, Some(GangPhase::Waiting | GangPhase::Running)) {
            return 0;
        }
        self.unstarted_indexes(id).len() + self.count_indexes(id, IndexGroup::Pending)
    }

    /// How many more indexes of an array may start now.
    pub(crate) fn startable_indexes(&self, id: JobId) -> u32 {
        let Some(job) = self.job(id) else { return 0 };
        let parallelism = job.gang.parallelism.unwrap_or(job.gang.size());
        let free = parallelism.saturating_sub(self.count_indexes(id, IndexGroup::InProgress));
        self.waiting_indexes(id).min(free)
    }

    /// The time limit of one index, under the terms of its own admission.
    pub(crate) fn index_time_limit(&self, job: JobId, replica: &Replica) -> Option<Millis> {
        index_time_limit(self.job(job)?, self.status(job)?, self.gang(job)?.admission_of(replica))
    }

    pub(crate) fn indexes_view(&self, job: &Job) -> Indexes {
        if job.gang.scheduling.array.is_none() {
            return Indexes::default();
        }
        let live = self.live_replicas_of(job.id);
        let admissions =
            live.filter_map(|(id, replica)| Some((id.rank, *replica.admission.clone()?)));
        Indexes {
            waiting: self.waiting_indexes(job.id),
            parallelism: job.gang.parallelism.unwrap_or(job.gang.size()),
            last_start: self.last_index_start(job.id),
            admissions: admissions.collect(),
        }
    }

    /// Whether an index was preempted and has not started again. A waiting index does not record
    /// why it was interrupted, so one that was evicted counts too.
    pub(crate) fn has_preempted_index(&self, job: JobId) -> bool {
        let groups = [IndexGroup::Pending, IndexGroup::InProgress];
        let replicas = groups.into_iter().flat_map(|group| self.indexes_in(job, group));
        replicas.filter_map(|(_, replica)| replica.index.as_ref()).any(|run| match run.phase {
            IndexPhase::Pending => run.earlier_run_time > Millis(0),
            IndexPhase::Stopping { cause, .. } => cause == IndexStop::Preempted,
            _ => false,
        })
    }

    pub(crate) fn array_demand(&self, id: JobId) -> Demand {
        match self.startable_indexes(id) {
            0 => Demand::Satisfied,
            count => Demand::Replicas(count),
        }
    }

    pub(crate) fn array_placed(&self, job: JobId) -> Vec<PlacedReplica> {
        let placed = self.live_replicas_of(job).filter_map(|(id, replica)| {
            Some(PlacedReplica {
                rank: id.rank,
                role: RoleIndex(0),
                slot: replica.slot(),
                since: replica.index.as_ref()?.since,
                is_releasing: self.is_releasing(id),
            })
        });
        placed.collect()
    }
}
