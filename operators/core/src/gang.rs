//! The pods of a job, sorted into the ranks of its current generation.

use std::sync::Arc;

use muster_kinds::RoleCounts;
use muster_model::{Rank, RoleIndex, RoleName, Timestamp};

use crate::job::{Job, TRAIN_JOB};
use crate::ledger::{Ledger, RankSet};
use crate::plan::Plan;
use crate::pod::{Pod, PodPhase, items};

/// A job's pods by rank.
pub(crate) struct Gang<'a> {
    plan: &'a Plan,
    members: Vec<Option<&'a Arc<Pod>>>,
    /// The pods of other generations, and those whose name is that of no rank.
    pub(crate) strays: Vec<&'a Arc<Pod>>,
    /// Includes the ranks whose pods have been removed since.
    pub(crate) succeeded: RankSet,
}

/// Whether a pod belongs to the ledger's generation.
pub(crate) fn is_current(pod: &Pod, ledger: &Ledger) -> bool {
    match pod.generation {
        Some(generation) => generation == ledger.generation,
        // Upstream's operator may also have replaced a pod while the job was handed back to it.
        None => ledger.run.is_adopted || pod.created > ledger.run.began,
    }
}

impl<'a> Gang<'a> {
    pub(crate) fn new(plan: &'a Plan, ledger: &Ledger, pods: &'a [Arc<Pod>]) -> Self {
        let mut members = vec![None; plan.gang.size() as usize];
        let mut strays = Vec::new();
        for pod in pods {
            match plan.rank_of(pod) {
                Some(rank) if is_current(pod, ledger) => members[rank.0 as usize] = Some(pod),
                _ => strays.push(pod),
            }
        }
        let succeeded = RankSet::of_sorted(plan.gang.ranks().filter_map(|(rank, role, _)| {
            let is_success = |pod: &Arc<Pod>| is_success(pod, plan, role);
            (ledger.run.succeeded.contains(rank)
                || members[rank.0 as usize].is_some_and(is_success))
            .then_some(rank)
        }));
        Self { plan, members, strays, succeeded }
    }

    /// The ranks that have not succeeded, each with its pod if there is one.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = (Rank, Option<&'a Arc<Pod>>)> {
        let ranks = (0..).map(Rank).zip(self.members.iter().copied());
        ranks.filter(|(rank, _)| !self.succeeded.contains(*rank))
    }

    /// The pods of the ranks that have not succeeded.
    pub(crate) fn pods(&self) -> impl Iterator<Item = &'a Arc<Pod>> {
        self.unfinished().filter_map(|(_, pod)| pod)
    }

    /// The ranks that have no pod, or only one that was deleted before it could run.
    pub(crate) fn missing(&self) -> impl Iterator<Item = Rank> {
        let is_void = |pod: &Arc<Pod>| pod.is_gated && pod.is_terminating();
        self.unfinished().filter(move |(_, pod)| pod.is_none_or(is_void)).map(|(rank, _)| rank)
    }

    /// Whether the name of a rank's pod is free.
    pub(crate) fn is_vacant(&self, rank: Rank) -> bool {
        self.members[rank.0 as usize].is_none()
    }

    /// The number of ranks that have succeeded or whose pod meets a condition.
    pub(crate) fn count(&self, condition: impl Fn(&Pod) -> bool) -> u32 {
        let others =
            self.unfinished().filter(|(_, pod)| !pod.is_some_and(|pod| condition(pod))).count();
        (self.members.len() - others) as u32
    }

    pub(crate) fn has_succeeded(&self) -> bool {
        let gang = &self.plan.gang;
        let deciding = gang.ranks().filter(|(_, role, _)| *role == gang.success.role());
        let succeeded = deciding.filter(|(rank, ..)| self.succeeded.contains(*rank)).count();
        gang.has_succeeded(succeeded as u32, |rank| self.succeeded.contains(rank))
    }

    /// When the last of the deciding ranks that have succeeded and still have a pod ended.
    pub(crate) fn finished(&self) -> Option<Timestamp> {
        let role = self.plan.gang.success.role();
        let main = self.plan.main_container(role);
        let deciding =
            self.plan.gang.ranks().filter(|(rank, rank_role, _)| {
                *rank_role == role && self.succeeded.contains(*rank)
            });
        let pods = deciding.filter_map(|(rank, ..)| self.members[rank.0 as usize]);
        let exits = pods.flat_map(|pod| &pod.exits);
        exits.filter(|exit| exit.container == main).filter_map(|exit| exit.at).max()
    }

    /// The replicas of each role, counted as upstream does.
    pub(crate) fn role_counts(&self, job: &Job) -> Vec<RoleCounts> {
        let is_train_job = job.kind() == TRAIN_JOB;
        let roles = &self.plan.gang.roles;
        let mut counts: Vec<RoleCounts> =
            roles.iter().map(|role| no_replicas(&role.name)).collect();
        for (rank, role, _) in self.plan.gang.ranks() {
            let counts = &mut counts[role.0];
            match self.members[rank.0 as usize] {
                _ if self.succeeded.contains(rank) => counts.succeeded += 1,
                Some(pod) if pod.is_terminating() => counts.pending += 1,
                Some(pod)
                    if pod.phase == PodPhase::Failed
                        || (pod.is_over && pod.has_failed_container()) =>
                {
                    counts.failed += 1
                }
                // A job of a runtime is ready once none of its pods is pending.
                Some(pod) if !pod.is_ready && is_train_job => counts.pending += 1,
                Some(pod) if pod.phase == PodPhase::Running => counts.active += 1,
                _ => counts.pending += 1,
            }
        }

        if is_train_job {
            // Kueue gives away the quota of a job that has succeeded, so all of its pods must have.
            for (counts, role) in counts.iter_mut().zip(roles) {
                if counts.succeeded < role.replicas {
                    counts.succeeded = 0;
                }
            }
            counts.extend(self.initializer_counts(job));
        }
        counts
    }

    /// The jobs of a runtime that run as init containers of this gang. Kueue takes a TrainJob for
    /// ready only if each of its jobs is ready or has succeeded.
    fn initializer_counts(&self, job: &Job) -> Vec<RoleCounts> {
        let mut pods = self.members.iter().flatten();
        let has_started =
            pods.any(|pod| matches!(pod.phase, PodPhase::Running | PodPhase::Succeeded));

        let mut counts = Vec::new();
        for replicated in items(&self.plan.runtime["template"]["spec"]["replicatedJobs"]) {
            let Some(name) = replicated["name"].as_str() else { continue };
            if self.plan.gang.roles.iter().any(|role| role.name.0 == name) {
                continue;
            }
            let had_succeeded = items(&job.status.stored["jobsStatus"])
                .any(|status| status["name"] == name && status["succeeded"] == 1);
            let succeeded = u32::from(has_started || had_succeeded);
            counts.push(RoleCounts { succeeded, ..no_replicas(&RoleName(name.to_owned())) });
        }
        counts
    }
}

fn no_replicas(role: &RoleName) -> RoleCounts {
    RoleCounts { role: role.clone(), pending: 0, active: 0, succeeded: 0, failed: 0 }
}

/// A program that exits with 0 because it was asked to stop has not finished its work.
fn is_success(pod: &Pod, plan: &Plan, role: RoleIndex) -> bool {
    // The kubelet reports an eviction only with the final phase. That is awaited unless another
    // container delays it.
    let is_settled = pod.phase == PodPhase::Failed || !pod.is_over;
    let has_succeeded = pod.phase == PodPhase::Succeeded
        || (is_settled && plan.programs(role).all(|name| pod.has_exited_with_zero(name)));
    has_succeeded && !pod.is_terminating() && pod.disruption.is_none()
}
