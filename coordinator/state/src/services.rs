//! The replicas of services, as their owners and the gateway see them.

use std::collections::BTreeSet;

use muster_model::service::{Endpoint, ServiceSpec};
use muster_model::{
    AfterStop, Fence, GangPhase, JobId, NodeId, Rank, ReplicaId, ReplicaPhase, Uid,
};

use crate::owners::Owned;
use crate::record::{FailedGeneration, Job, replica_id};
use crate::state::State;

/// The condition of a service's replica, from the least useful to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceHealth {
    /// It has reached its `activeDeadlineSeconds`, and does not run again.
    Ended,
    /// It is being deleted.
    Stopping,
    /// Its node cannot be reached. It may still run.
    Lost,
    /// It waits for the scheduler.
    Queued,
    /// It is being prepared or restarted, or its probes do not pass.
    Starting,
    /// It takes requests.
    Ready,
}

/// A replica of a service.
#[derive(Debug, Clone, Copy)]
pub struct ServiceReplica<'s> {
    pub job: &'s Job,
    pub spec: &'s ServiceSpec,
    pub health: ServiceHealth,
    /// The latest failure, if the replica has failed to start and has not been ready since.
    pub failure: Option<&'s FailedGeneration>,
}

/// A replica that takes requests. It differs after each restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadyReplica {
    pub id: ReplicaId,
    pub fence: Fence,
    pub node: NodeId,
    pub endpoints: Vec<Endpoint>,
}

impl State {
    /// Returns a job as a replica of a service, if it is one.
    pub fn service_replica(&self, id: JobId) -> Option<ServiceReplica<'_>> {
        let job = self.job(id)?;
        let status = self.status(id)?;
        let gang = self.gang(id)?;
        let spec = job.gang.service()?;
        let replica = self.replica(replica_id(id, Rank(0))).filter(|it| !it.phase.is_exited());
        let is_reachable = |node| self.node(node).is_some_and(|node| node.phase.is_ready());
        let serves = replica
            .is_some_and(|it| it.serving && matches!(it.phase, ReplicaPhase::Running { .. }));
        let health = match gang.phase {
            _ if job.deleting.is_some() => ServiceHealth::Stopping,
            _ if status.phase.is_final() => ServiceHealth::Ended,
            _ if replica.is_some_and(|it| !is_reachable(it.node)) => ServiceHealth::Lost,
            _ if gang.is_under_repair() => ServiceHealth::Queued,
            GangPhase::Waiting | GangPhase::Stopping { next: AfterStop::Requeue } => {
                ServiceHealth::Queued
            }
            GangPhase::Running if serves => ServiceHealth::Ready,
            _ => ServiceHealth::Starting,
        };
        let failure = if status.program_streak > 0 { status.failures.last() } else { None };
        Some(ServiceReplica { job, spec, health, failure })
    }

    /// Returns the node from which a replica's models are best fetched. A ready replica of the same
    /// set has the pinned content. Without a ready one, all replicas with the same models get the
    /// same answer, so that no two nodes wait for each other.
    pub(crate) fn node_with_models(&self, id: JobId) -> Option<NodeId> {
        fn locations(job: &Job) -> Vec<&muster_model::ModelLocation> {
            let models = job.gang.roles.iter().flat_map(|role| role.pod.models());
            models.map(|model| &model.location).collect()
        }
        let set = &self.job(id)?.gang.service()?.set;
        let wanted = Some(locations(self.job(id)?)).filter(|wanted| !wanted.is_empty())?;
        let owned = Owned::Job(id);
        let owner = self.owners_of(&owned).first()?;
        let candidates = self.service_replicas(owner).filter_map(|other| {
            let node = self.replica(replica_id(other.job.id, Rank(0)))?.node;
            let is_useful =
                other.health >= ServiceHealth::Starting && locations(other.job) == wanted;
            let is_ready = other.health == ServiceHealth::Ready;
            let has_content = is_ready && other.spec.set == *set;
            is_useful.then_some((!has_content, !is_ready, other.job.id, node))
        });
        candidates.min().map(|(.., node)| node)
    }

    /// Returns the replicas of services that an object owns.
    pub fn service_replicas(&self, owner: &Uid) -> impl Iterator<Item = ServiceReplica<'_>> {
        self.owned(owner).filter_map(|owned| match owned {
            Owned::Job(id) => self.service_replica(id),
            Owned::Object(_) => None,
        })
    }

    /// Returns the replica of a job if it takes requests.
    pub fn ready_replica(&self, job: JobId) -> Option<ReadyReplica> {
        let service = self.service_replica(job).filter(|it| it.health == ServiceHealth::Ready)?;
        let id = replica_id(job, Rank(0));
        let replica = self.replica(id)?;
        let endpoints = service.spec.endpoints.clone();
        Some(ReadyReplica { id, fence: replica.fence, node: replica.node, endpoints })
    }

    /// Returns the replicas of services whose health may differ from that in `older`, including
    /// deleted ones.
    pub fn services_changed_since(&self, older: &Self) -> BTreeSet<JobId> {
        let before = older.tables();
        let after = self.tables();
        let mut jobs: BTreeSet<JobId> = after.gangs.changed_since(&before.gangs).copied().collect();
        jobs.extend(after.replicas.changed_since(&before.replicas).map(|id| id.job));
        for node in after.nodes.changed_since(&before.nodes) {
            let is_ready = |state: &Self| state.node(*node).map(|node| node.phase.is_ready());
            if is_ready(older) != is_ready(self) {
                jobs.extend(self.replicas_on(*node).map(|id| id.job));
            }
        }
        jobs.retain(|id| self.job(*id).or(older.job(*id)).is_some_and(|job| job.gang.is_service()));
        jobs
    }
}
