//! How much of a gang has to start again when one of its ranks fails, and which ranks the others
//! can do without.

use muster_model::annotations::RESTART_GANG;
use muster_model::{ObjectMeta, Rank, RestartPolicy, RoleIndex, Variable};
use serde_json::{Value, json};

use crate::job::TRAIN_JOB;
use crate::plan::Plan;
use crate::pod_template::list;

const TF_JOB: &str = "TFJob";

/// The smallest restart that is correct for a rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recovery {
    /// Its peers cannot go on without it, so all get new pods.
    Gang,
    /// It restarts in its pod, but a lost pod begins a new generation. It has no peers, or hosts
    /// the rendezvous of an elastic job.
    InPod,
    /// It is an MPI launcher, which is retried alone if it fails soon after its start.
    Launcher,
    /// Its peers go on. It restarts in its pod, and a lost pod is replaced within the generation.
    Alone,
}

impl Plan {
    pub(crate) fn recovery(&self, rank: Rank) -> Recovery {
        match self.restart_choice() {
            // The sidecar tells the runs of a program apart by their generation.
            _ if self.has_sidecar => Recovery::Gang,
            Some(true) => Recovery::Gang,
            _ if self.gang.size() == 1 => Recovery::InPod,
            Some(false) => Recovery::Alone,
            None if self.is_launcher(rank) => Recovery::Launcher,
            None if self.hosts_elastic_rendezvous(rank) => Recovery::InPod,
            None if self.is_elastic(rank) || self.is_evaluator(rank) => Recovery::Alone,
            None => Recovery::Gang,
        }
    }

    /// Whether the job asks for restarts of the whole gang, or against them.
    pub(crate) fn restart_choice(&self) -> Option<bool> {
        self.job.manifest.annotation(RESTART_GANG)?.parse().ok()
    }

    pub(crate) fn is_launcher(&self, rank: Rank) -> bool {
        rank == Rank(0) && self.has_late_launcher()
    }

    fn is_evaluator(&self, rank: Rank) -> bool {
        self.job.kind() == TF_JOB && self.gang.role(self.role_of(rank)).name.0 == "Evaluator"
    }

    fn is_elastic(&self, rank: Rank) -> bool {
        self.gang.elastic_of(self.role_of(rank)).is_some()
    }

    /// Whether this rank has the store in which torchrun forms a new group after each failure.
    fn hosts_elastic_rendezvous(&self, rank: Rank) -> bool {
        if rank != Rank(0) || self.gang.elastic.is_none() {
            return false;
        }

        let is_external = self.gang.role(self.role_of(rank)).env.iter().any(|variable| {
            variable.name == "PET_RDZV_ENDPOINT" && !variable.value.mentions(Variable::LeaderHost)
        });
        !is_external
    }

    /// Whether the other ranks cannot begin their work before this one has started.
    pub(crate) fn is_awaited(&self, rank: Rank) -> bool {
        let Some((role, index)) = self.gang.place(rank) else { return false };
        if self.job.kind() != TF_JOB {
            return true;
        }

        let has = |name: &str| {
            self.gang.roles.iter().any(|role| role.name.0 == name && role.replicas > 0)
        };
        // With parameter servers, training is asynchronous and begins with the chief.
        if has("PS") && self.gang.role(role).name.0 == "Worker" {
            return index == 0 && !has("Chief") && !has("Master");
        }
        !self.is_evaluator(rank)
    }

    /// Whether the policy of a rank restarts a container after any failure.
    pub(crate) fn restarts_containers(&self, rank: Rank) -> bool {
        let role = self.role_of(rank);
        // In the batch Job of a TrainJob, `Never` asks for a new pod at each try.
        let wants_new_pods = self.job.kind() == TRAIN_JOB
            && self.templates[role.0]["spec"]["restartPolicy"] == "Never";
        let policy = self.gang.role(role).restart;
        matches!(policy, RestartPolicy::OnFailure | RestartPolicy::Always) && !wants_new_pods
    }

    /// The name of the program's container in each role.
    pub(crate) fn main_containers(&self) -> impl Iterator<Item = String> {
        (0..self.gang.roles.len()).map(|role| self.main_container(RoleIndex(role)).to_owned())
    }

    /// The `restartPolicy` of a rank's pod. The kubelet must not restart a program that would join
    /// the peers of its previous run.
    pub(crate) fn pod_restart_policy(&self, rank: Rank) -> &'static str {
        let is_in_place = matches!(self.recovery(rank), Recovery::InPod | Recovery::Alone)
            && self.restarts_containers(rank)
            && self.gang.run_policy.backoff_limit != Some(0);
        if is_in_place { "OnFailure" } else { "Never" }
    }

    /// A copy of a rank's pod in which the containers beside the program restart by themselves, or
    /// `None` if there is no need for one. An API server without container restart policies
    /// refuses this pod as invalid, or drops the field.
    pub fn with_container_policies(&self, rank: Rank, pod: &Value) -> Option<Value> {
        let has_others = !self.needs_all_containers && pod["spec"]["containers"].get(1).is_some();
        if !has_others || pod["spec"]["restartPolicy"] != "Never" || !self.restarts_containers(rank)
        {
            return None;
        }

        let main = self.main_container(self.role_of(rank));
        let mut pod = pod.clone();
        for container in list(&mut pod["spec"]["containers"]) {
            if container["name"] != main && container["restartPolicy"].is_null() {
                container["restartPolicy"] = json!("OnFailure");
            }
        }
        Some(pod)
    }
}
