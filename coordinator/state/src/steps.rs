//! The records of the steps that a job has finished.
//!
//! Their replicas leave the table of replicas, whose ranks the next step uses. They are still shown
//! as pods, under ranks from [`FIRST_FINISHED_RANK`] on.

use muster_model::{
    Attempt, Fence, GangSpec, Generation, Millis, ModelLocation, NodeId, Rank, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::record::{Job, Replica};
use crate::state::State;

/// It is above the rank of any replica.
const FIRST_FINISHED_RANK: u32 = 1 << 30;

/// Whether a job's earlier steps cannot run as init containers: it has other steps, or one of
/// Muster's own downloads.
pub(crate) fn needs_steps(spec: &GangSpec) -> bool {
    let downloads = !spec.is_service() && spec.gangs().any(has_download);
    downloads || !spec.can_flatten_steps()
}

pub(crate) fn has_download(step: &GangSpec) -> bool {
    step.roles.iter().any(|role| role.pod.models().next().is_some())
}

/// A step that has succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedStep {
    /// The last placement and generation.
    pub fence: Fence,
    /// When that generation opened.
    pub opened: Option<Timestamp>,
    /// The replicas by rank.
    pub replicas: Vec<Replica>,
    /// The restarts of the job until the end of the step.
    pub restarts: u32,
    /// The running time of the job until the end of the step.
    pub run_time: Millis,
}

/// A replica of a step that has succeeded.
#[derive(Debug, Clone, Copy)]
pub struct FinishedReplica<'j> {
    /// The position of the step.
    pub position: usize,
    pub step: &'j FinishedStep,
    pub gang: &'j GangSpec,
    /// The rank in `gang`.
    pub rank: Rank,
    pub replica: &'j Replica,
}

impl State {
    /// Returns the node that has last downloaded what a step needs, or else the node of the oldest
    /// job that is downloading it. All jobs choose the same node, so none waits for another that
    /// waits for it.
    pub(crate) fn node_with_download(&self, step: &GangSpec) -> Option<NodeId> {
        fn address(step: &GangSpec) -> Option<&str> {
            match &step.roles.first()?.pod.models().next()?.location {
                ModelLocation::Remote { uri, .. } => Some(uri),
                _ => None,
            }
        }
        let wanted = Some(address(step)?);

        let mut finished = None;
        let mut downloading = None;
        for (id, job) in self.tables().jobs.iter().filter(|(_, job)| job.gang.steps.is_some()) {
            for (step, gang) in job.finished_steps.iter().zip(job.gang.gangs()) {
                if address(gang) == wanted {
                    finished = step.replicas.first().map(|replica| replica.node);
                }
            }
            if downloading.is_none() && address(&job.gang) == wanted {
                let live = self.replicas_of(*id).find(|(_, replica)| !replica.phase.is_exited());
                downloading = live.map(|(_, replica)| replica.node);
            }
        }
        finished.or(downloading)
    }
}

impl Job {
    /// The ranks under which the replicas of finished steps are shown.
    pub fn finished_ranks(&self) -> impl Iterator<Item = Rank> + use<> {
        let count: usize = self.finished_steps.iter().map(|step| step.replicas.len()).sum();
        (FIRST_FINISHED_RANK..).take(count).map(Rank)
    }

    /// Returns the replica behind one of [`Self::finished_ranks`].
    pub fn finished_replica(&self, shown: Rank) -> Option<FinishedReplica<'_>> {
        let mut rank = shown.0.checked_sub(FIRST_FINISHED_RANK)?;
        for (position, (step, gang)) in
            self.finished_steps.iter().zip(self.gang.gangs()).enumerate()
        {
            if let Some(replica) = step.replicas.get(rank as usize) {
                return Some(FinishedReplica { position, step, gang, rank: Rank(rank), replica });
            }
            rank -= step.replicas.len() as u32;
        }
        None
    }

    /// The last generation before the step at `position`.
    pub fn generation_before(&self, position: usize) -> Generation {
        let previous = self.finished_steps.iter().take(position).next_back();
        previous.map(|step| step.fence.generation).unwrap_or_default()
    }

    /// How many of the job's restarts happened in earlier steps.
    pub(crate) fn earlier_restarts(&self) -> u32 {
        self.finished_steps.last().map_or(0, |step| step.restarts)
    }

    /// The gang of a placement. One decision both releases a step's replicas and begins the next
    /// step.
    pub(crate) fn gang_of(&self, attempt: Attempt) -> &GangSpec {
        let mut finished = self.finished_steps.iter().zip(self.gang.gangs());
        let found = finished.find(|(step, _)| attempt <= step.fence.attempt);
        found.map_or(&self.gang, |(_, gang)| gang)
    }
}
