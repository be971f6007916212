//! The records of arrays, and the queries about them. [`crate::lifecycle::array`] has the
//! transitions.
//!
//! An index has a replica record from its first start on. Indexes start in the order of their
//! ranks, so the number of records is the rank of the next new one. No query here reads the records
//! of the indexes that have succeeded.

use muster_model::{
    Demand, GangPhase, JobId, Millis, PlacedReplica, Rank, ReplicaId, RoleIndex, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::record::{Gang, Job, Replica, RoleTally};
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
}

/// Why a single index is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexStop {
    Evicted,
    Preempted,
    /// The index has reached its time limit.
    Overdue,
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
            Self::Succeeded => None,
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
    /// When the index reaches its own or its queue's time limit.
    pub(crate) fn deadline(&self, job: &Job, gang: &Gang) -> Option<Timestamp> {
        let limit = index_time_limit(job, gang)?;
        Some(self.since.plus(Millis(limit.0.saturating_sub(self.earlier_run_time.0))))
    }

    /// When the array's timer has to act on this index.
    pub(crate) fn due(&self, job: &Job, gang: &Gang) -> Option<Timestamp> {
        match self.phase {
            IndexPhase::Active => self.deadline(job, gang),
            IndexPhase::Backoff { until } => Some(until),
            _ => None,
        }
    }
}

pub(crate) fn index_time_limit(job: &Job, gang: &Gang) -> Option<Millis> {
    let of_queue = gang.admission.as_ref().and_then(|admission| admission.time_limit);
    job.gang.scheduling.array?.time_limit.into_iter().chain(of_queue).min()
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

    /// The number of an array's indexes that have started at least once.
    pub fn started_indexes(&self, job: JobId) -> u32 {
        let has_records = self.replica(ReplicaId { job, rank: Rank(0) }).is_some();
        // Without records, the tally may be that of a gang that the job was before an update.
        let gang = if has_records { self.gang(job) } else { None };
        gang.map_or(0, |gang| gang.tally.iter().map(RoleTally::total).sum())
    }

    /// How many more indexes of an array may start now.
    pub(crate) fn startable_indexes(&self, id: JobId) -> u32 {
        let Some((job, gang)) = self.job(id).zip(self.gang(id)) else { return 0 };
        if !matches!(gang.phase, GangPhase::Waiting | GangPhase::Running) {
            return 0;
        }
        let count = |group| {
            self.indexes().array_ranks.get(&(id, group)).map_or(0, |ranks| ranks.len() as u32)
        };
        let size = job.gang.size();
        let waiting = size.saturating_sub(self.started_indexes(id)) + count(IndexGroup::Pending);
        let parallelism = job.gang.parallelism.unwrap_or(size);
        waiting.min(parallelism.saturating_sub(count(IndexGroup::InProgress)))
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
