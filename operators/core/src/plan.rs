//! What a job's manifest means on Kubernetes: its gang, how the pods find each other, and who
//! places them.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_kinds::{KubernetesJob, Rejection, Runtimes, Warning, WarningKind};
use muster_model::annotations::{self, RESTART_GANG, SIDECAR};
use muster_model::{GangSpec, JobKey, Peer, PortSpec, Rank, RoleIndex, RoleSpec};
use serde_json::Value;

use crate::action::Grace;
use crate::job::{Job, TRAIN_JOB};
use crate::job_set;
use crate::mpi::Transport;
use crate::pod::{Pod, items, nonempty};
use crate::pod_group::Placement;
use crate::pod_template;
use crate::settings::Settings;
use crate::steps::StepPlans;

/// In a gang of up to this size every replica has its own Service, as upstream. In a larger one
/// only rank 0 does.
const MAX_SIZE_WITH_OWN_SERVICES: u32 = 32;

/// The port of rank 0 in a TrainJob.
const TRAINER_PORT: u16 = 29_500;

const MAX_WARNINGS: usize = 20;

/// Fields that a Muster cluster ignores, and that are used here.
const KUBERNETES_FIELDS: [&str; 2] = ["spec.runPolicy.schedulingPolicy.", "spec.sshAuthMountPath"];

/// A job that cannot run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidJob {
    /// Lists all invalid fields.
    pub message: String,
    /// Whether the only problem is that the runtime of a TrainJob does not exist.
    pub(crate) lacks_runtime: bool,
}

impl InvalidJob {
    /// The message is one line, because `kubectl get events` shows no more.
    fn of(job: &Job, problems: Vec<String>) -> Self {
        let message = format!("{} is invalid: {}", job.subject(), problems.join("; "));
        Self { message, lacks_runtime: false }
    }
}

/// A valid job, expanded.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The version of the job from which the plan was made. Only its manifest is current.
    pub(crate) job: Job,
    pub(crate) key: JobKey,
    pub(crate) gang: GangSpec,
    pub(crate) settings: Settings,
    /// The pod template of each role.
    pub(crate) templates: Vec<Value>,
    /// The `spec` of a TrainJob's runtime.
    pub(crate) runtime: Value,
    pub(crate) placement: Placement,
    /// How the launcher of an MPI job, which is rank 0, reaches the workers.
    pub(crate) transport: Option<Transport>,
    pub(crate) has_sidecar: bool,
    pub(crate) warnings: Vec<String>,
    /// The addresses of all replicas by role; empty if no template lists them.
    pub(crate) peers: Vec<Vec<Peer>>,
    /// The gangs that run instead of `gang`, if the job has steps.
    pub(crate) steps: Option<Arc<StepPlans>>,
    /// The name of the gang's PodGroup.
    pub(crate) group_name: String,
    /// The DNS name of rank 0. In a job with steps, it is the trainer's for all gangs.
    pub(crate) leader_host: String,
    /// Whether each container of a template is a program that has to succeed, as in an initializer.
    pub(crate) needs_all_containers: bool,
    ranks: BTreeMap<String, Rank>,
}

/// Warns if a role names GPU models, which only Muster's own scheduler matches.
fn gpu_model_warning(gang: &GangSpec) -> Option<String> {
    gang.roles.iter().any(|role| !role.pod.options().gpu_models().is_empty()).then(|| {
        format!(
            "the annotation {} has no effect on Kubernetes; name the product in a nodeSelector",
            annotations::GPU_MODEL
        )
    })
}

impl Plan {
    /// Validates and expands a job. `runtime` is the object at [`Job::runtime_path`].
    ///
    /// # Errors
    /// The job is invalid.
    pub fn new(job: &Job, runtime: Option<Value>, settings: &Settings) -> Result<Self, InvalidJob> {
        let choice = annotations::of_manifest(&job.manifest).remove(SIDECAR);
        let wants_sidecar = match choice.as_deref() {
            Some("true") => true,
            Some("false") => false,
            _ => settings.sidecar_by_default,
        };
        let may_have_sidecar = wants_sidecar && settings.sidecar_image.is_some();
        let runtime_spec =
            runtime.as_ref().map(|runtime| runtime["spec"].clone()).unwrap_or_default();
        let may_lack_runtime = runtime.is_none() && job.runtime_path().is_some();
        let mut expanded = job
            .resource
            .admit_on_kubernetes(&job.manifest, Runtimes::with(runtime), may_have_sidecar)
            .map_err(|rejection| match rejection {
                Rejection::Invalid { errors, .. } => InvalidJob {
                    lacks_runtime: may_lack_runtime
                        && errors.iter().all(|error| error.path.as_str() == "spec.runtimeRef.name"),
                    ..InvalidJob::of(job, errors.iter().map(ToString::to_string).collect())
                },
                other => InvalidJob::of(job, vec![other.to_string()]),
            })?;

        let Some(workflow) = expanded.admitted.workflow.take() else {
            return Self::of_gang(job, expanded, runtime_spec, settings, may_have_sidecar);
        };
        let admitted = expanded.admitted.clone();
        let mut plan = Self::of_gang(job, expanded, runtime_spec, settings, may_have_sidecar)?;
        // The job as one gang lacks the annotations of the steps that run before the training.
        let of_step = workflow.gangs.iter().find_map(|step| gpu_model_warning(&step.gang));
        if let Some(warning) = of_step.filter(|warning| !plan.warnings.contains(warning)) {
            plan.warnings.push(warning);
        }
        plan.steps = Some(Arc::new(StepPlans::new(&plan, &admitted, workflow)?));
        Ok(plan)
    }

    /// Makes the plan of one gang of a job.
    pub(crate) fn of_gang(
        job: &Job,
        expanded: KubernetesJob,
        runtime_spec: Value,
        settings: &Settings,
        may_have_sidecar: bool,
    ) -> Result<Self, InvalidJob> {
        let choice = annotations::of_manifest(&job.manifest).remove(SIDECAR);
        let KubernetesJob { admitted, templates } = expanded;
        let key = admitted.key;
        let gang = admitted.gang;
        let roles = gang.roles.iter().zip(&templates);
        let problems: Vec<String> = roles
            .flat_map(|(role, template)| {
                let problems = pod_template::wrong_types(template).into_iter();
                problems.map(move |problem| format!("the template of {}: {problem}", role.name))
            })
            .collect();
        if !problems.is_empty() {
            return Err(InvalidJob::of(job, problems));
        }

        let transport = Transport::of(job, &gang, &runtime_spec);
        let placement = Placement::of(job, &templates, &runtime_spec, settings);
        let applicable = admitted
            .warnings
            .iter()
            .filter(|warning| applies(warning) && !placement.reads(job, warning.path.as_str()));
        let mut warnings: Vec<String> =
            applicable.take(MAX_WARNINGS).map(ToString::to_string).collect();
        warnings.extend(placement.unused_fields(job));
        warnings.extend(job_set::unused_fields(&runtime_spec));
        warnings.extend(gpu_model_warning(&gang));
        let has_sidecar = may_have_sidecar && transport.is_none();
        if choice.as_deref() == Some("true") && !has_sidecar {
            let reason = match transport {
                Some(_) => "MPI jobs cannot have the sidecar",
                None => "the operator runs without --sidecar-image",
            };
            warnings.push(format!("metadata.annotations[{SIDECAR}]: has no effect; {reason}"));
        }
        let name = |role: RoleIndex, index: u32| gang.role(role).replica_name(&key.name, index);
        let ranks = gang.ranks().map(|(rank, role, index)| (name(role, index), rank)).collect();
        let mut plan = Self {
            job: job.clone(),
            key,
            gang,
            settings: settings.clone(),
            templates,
            runtime: runtime_spec,
            placement,
            transport,
            has_sidecar,
            warnings,
            peers: Vec::new(),
            steps: None,
            group_name: job.name.clone(),
            leader_host: String::new(),
            needs_all_containers: false,
            ranks,
        };
        plan.leader_host = plan.host(Rank(0));
        if plan.has_sidecar && plan.restart_choice() == Some(false) {
            plan.warnings.push(format!(
                "metadata.annotations[{RESTART_GANG}]: has no effect; ranks with the sidecar \
                 restart together"
            ));
        }
        if plan.gang.mentions_peers() {
            let mut peers = vec![Vec::new(); plan.gang.roles.len()];
            for (rank, role, _) in plan.gang.ranks() {
                let port = plan.port(plan.gang.role(role)).map(|port| port.port);
                peers[role.0].push(Peer { address: plan.host(rank), port });
            }
            plan.peers = peers;
        }
        Ok(plan)
    }

    /// Whether the plan is still that of this version of the job.
    pub fn is_for(&self, job: &Job) -> bool {
        self.job.uid == job.uid && self.job.manifest == job.manifest
    }

    /// The name of a rank's pod; empty if the gang has no such rank.
    pub fn pod_name(&self, rank: Rank) -> String {
        self.gang.replica_name(&self.key.name, rank).unwrap_or_default()
    }

    pub(crate) fn rank_of(&self, pod: &Pod) -> Option<Rank> {
        self.ranks.get(&pod.name).copied()
    }

    /// The role of one of the gang's ranks.
    pub(crate) fn role_of(&self, rank: Rank) -> RoleIndex {
        self.gang.place(rank).map_or(RoleIndex(0), |(role, _)| role)
    }

    pub(crate) fn sizes(&self) -> Vec<u32> {
        self.gang.roles.iter().map(|role| role.replicas).collect()
    }

    /// Whether rank 0 is an MPI launcher that is created only once all other ranks are ready.
    pub(crate) fn has_late_launcher(&self) -> bool {
        self.transport.is_some() && self.gang.roles.len() > 1 && self.gang.roles[0].replicas == 1
    }

    /// Whether the first launcher of a generation is nevertheless created with its workers: it is
    /// a worker too, so a gang scheduler must find room for all of them at once.
    pub(crate) fn groups_launcher(&self) -> bool {
        let spec = &self.job.manifest["spec"];
        let is_worker = spec["runLauncherAsWorker"] == true
            || self.runtime["mlPolicy"]["mpi"]["runLauncherAsNode"] == true;
        let mut jobs = items(&self.runtime["template"]["spec"]["replicatedJobs"]);
        let launcher = jobs.find(|job| job["name"] == self.gang.roles[0].name.0);
        let is_worker_job = |name: &Value| self.gang.roles.iter().any(|role| *name == role.name.0);
        let awaits_workers = spec["launcherCreationPolicy"] == "WaitForWorkersReady"
            || launcher.is_some_and(|job| {
                items(&job["dependsOn"]).any(|earlier| is_worker_job(&earlier["name"]))
            });
        let has_group =
            matches!(self.placement, Placement::Volcano | Placement::Coscheduling { .. });
        is_worker && has_group && !awaits_workers
    }

    /// The number of ranks, from 0, that have a Service of their own.
    pub(crate) fn own_services(&self) -> u32 {
        match self.gang.size() {
            _ if self.transport.is_some() || self.job.kind() == TRAIN_JOB => 0,
            size @ ..=MAX_SIZE_WITH_OWN_SERVICES => size,
            _ => 1,
        }
    }

    /// Whether a Service with the job's name gives the pods their DNS names.
    pub(crate) fn has_subdomain(&self) -> bool {
        self.own_services() < self.gang.size()
            && !matches!(self.transport, Some(Transport::Exec { .. }))
    }

    /// Whether that Service is created just before the last pod. Kubernetes looks at all pods of a
    /// Service whenever one is added, which doubles the time for a large gang. Pods without a gate
    /// would start without their names.
    pub(crate) fn has_late_subdomain(&self) -> bool {
        let is_gated = |template: &Value| nonempty(&template["spec"]["nodeName"]).is_none();
        self.has_subdomain()
            && self.gang.size() > MAX_SIZE_WITH_OWN_SERVICES
            && self.templates.iter().all(is_gated)
    }

    /// The DNS name by which other ranks reach a rank.
    pub(crate) fn host(&self, rank: Rank) -> String {
        let pod = self.pod_name(rank);
        let JobKey { namespace, name, .. } = &self.key;
        match self.job.kind() {
            TRAIN_JOB => format!("{pod}.{}", self.subdomain()),
            _ if rank.0 >= self.own_services() => format!("{pod}.{name}.{namespace}.svc"),
            "TFJob" => format!("{pod}.{namespace}.svc"),
            _ => pod,
        }
    }

    /// The port at which a role's replicas are reached, in the kinds that name one.
    pub(crate) fn port<'r>(&self, role: &'r RoleSpec) -> Option<&'r PortSpec> {
        let name = match self.job.resource.info().singular {
            "paddlejob" => "master".to_owned(),
            singular => format!("{singular}-port"),
        };
        role.pod.containers.get(role.pod.main)?.ports.iter().find(|port| port.name == name)
    }

    pub(crate) fn leader_port(&self) -> u16 {
        self.port(&self.gang.roles[0]).map_or(TRAINER_PORT, |port| port.port)
    }

    /// The name of the container whose exit is that of a role's replicas.
    pub(crate) fn main_container(&self, role: RoleIndex) -> &str {
        let pod = &self.gang.role(role).pod;
        pod.containers.get(pod.main).map_or("", |main| &main.name)
    }

    /// The containers whose success and failure are those of their rank.
    pub(crate) fn programs(&self, role: RoleIndex) -> impl Iterator<Item = &str> {
        let main = self.main_container(role);
        let names = self.gang.role(role).pod.containers.iter().map(|known| known.name.as_str());
        names.filter(move |name| self.needs_all_containers || *name == main)
    }

    pub(crate) fn is_program(&self, role: RoleIndex, container: &str) -> bool {
        self.programs(role).any(|name| name == container)
    }

    /// The grace period of a pod whose gang cannot go on. Python ignores SIGTERM as the first
    /// process of a container, so the default would delay every restart by 30 s.
    pub(crate) fn short_grace(&self, pod: &Pod) -> Grace {
        let template = self.rank_of(pod).map(|rank| &self.templates[self.role_of(rank).0]);
        if template
            .is_some_and(|template| template["spec"]["terminationGracePeriodSeconds"].is_number())
        {
            Grace::Whole
        } else {
            Grace::Seconds(self.settings.restart_grace_seconds.max(1))
        }
    }

    /// The volume claim policies of a TrainJob that apply to all of its pods.
    pub(crate) fn claim_policies(&self) -> impl Iterator<Item = &Value> {
        let policies = items(&self.runtime["template"]["spec"]["volumeClaimPolicies"]);
        policies.filter(|policy| items(&policy["targetReplicatedJobs"]).next().is_none())
    }
}

/// Whether a warning of the job's kind is true on Kubernetes.
fn applies(warning: &Warning) -> bool {
    !matches!(warning.kind, WarningKind::NotActedOn { .. })
        || !KUBERNETES_FIELDS.iter().any(|field| warning.path.as_str().starts_with(field))
}
