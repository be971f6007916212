//! A parsed training runtime: its replicated jobs, each with a pod template, and its ML policy.
//!
//! Parsing is lenient: unreadable values count as absent. Pod templates are validated like any
//! other once all patches are applied.

use muster_model::ObjectMeta;
use serde_json::{Value, json};

use super::claims;

/// The label that marks a job template's purpose, such as `trainer`.
const STEP: &str = "trainer.kubeflow.org/trainjob-ancestor-step";
/// The name of the trainer's container and, by convention, of its replicated job.
pub(super) const NODE: &str = "node";
/// The replicated job that runs `mpirun`.
pub(super) const LAUNCHER: &str = "launcher";

/// One replicated job.
#[derive(Debug, Clone)]
pub(super) struct Step {
    pub(super) name: String,
    /// The value of the [`STEP`] label.
    pub(super) ancestor: String,
    /// How many pods it has.
    pub(super) pods: i64,
    /// The steps that must have ended before it starts.
    pub(super) after: Vec<String>,
    /// An object whose field `template` is the pod template.
    pub(super) job: Value,
}

impl Step {
    /// The containers of a list of its pod template.
    pub(super) fn containers(&mut self, list: &str) -> Option<&mut Vec<Value>> {
        self.job.pointer_mut(&format!("/template/spec/{list}"))?.as_array_mut()
    }

    /// A container by its name.
    pub(super) fn container(&mut self, name: &str) -> Option<&mut Value> {
        self.containers("containers")?.iter_mut().find(|container| container["name"] == name)
    }
}

/// How ranks find each other.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Policy {
    Plain,
    Torch {
        /// The default number of processes per node.
        processes: Option<Value>,
        /// The jobs whose other containers also get the variables.
        targets: Vec<String>,
    },
    Jax,
    XgBoost,
    Mpi {
        /// The default number of slots per node.
        slots: i64,
        launcher_is_node: bool,
    },
    Flux,
}

/// A whole runtime.
#[derive(Debug, Clone)]
pub(super) struct Blueprint {
    pub(super) steps: Vec<Step>,
    /// The first of the ML policies that `policies` lists.
    pub(super) policy: Policy,
    pub(super) policies: Vec<&'static str>,
    pub(super) nodes: i64,
    /// The step that decides the job's success, if the runtime names one.
    pub(super) success_role: Option<String>,
    /// The shortest `activeDeadlineSeconds` of the runtime's jobs, because one failed job fails
    /// them all.
    pub(super) deadline: Option<u64>,
    /// The `JobSetSpec` as it was written.
    pub(super) job_set: Value,
    pub(super) is_deprecated: bool,
    /// The names of the volume claim templates; see [`super::claims`].
    pub(super) claims: Vec<String>,
}

const POLICIES: [&str; 5] = ["torch", "mpi", "jax", "xgboost", "flux"];

impl Blueprint {
    pub(super) fn read(runtime: &Value) -> Self {
        let spec = &runtime["spec"];
        let ml = &spec["mlPolicy"];
        let set = &spec["template"]["spec"];
        let policies: Vec<&'static str> =
            POLICIES.into_iter().filter(|name| ml[*name].is_object()).collect();
        let success_role = set["successPolicy"]["targetReplicatedJobs"][0].as_str();
        let jobs = || set["replicatedJobs"].as_array().into_iter().flatten();
        let deadlines =
            jobs().filter_map(|job| job["template"]["spec"]["activeDeadlineSeconds"].as_u64());
        let mut blueprint = Self {
            steps: jobs().map(step).collect(),
            deadline: deadlines.min(),
            policy: policy(policies.first().copied(), ml),
            policies,
            nodes: ml["numNodes"].as_i64().unwrap_or(1),
            success_role: success_role.map(str::to_owned),
            job_set: set.clone(),
            is_deprecated: runtime.label("trainer.kubeflow.org/support") == Some("deprecated"),
            claims: claims::names(&set["volumeClaimPolicies"]),
        };
        // Without an ML policy, the template determines the number of nodes.
        if let (false, Some(trainer)) = (ml.is_object(), blueprint.trainer()) {
            blueprint.nodes = blueprint.steps[trainer].pods;
        }
        blueprint
    }

    /// Returns the index of the trainer step.
    pub(super) fn trainer(&self) -> Option<usize> {
        let labelled = self.steps.iter().position(|step| step.ancestor == "trainer");
        labelled.or_else(|| self.steps.iter().position(|step| step.name == NODE))
    }

    /// Returns the container that trains.
    pub(super) fn trainer_container(&self) -> Option<&Value> {
        let pod = &self.steps[self.trainer()?].job["template"]["spec"];
        pod["containers"].as_array()?.iter().find(|container| container["name"] == NODE)
    }

    pub(super) fn has(&self, step: &str) -> bool {
        self.steps.iter().any(|other| other.name == step)
    }
}

fn policy(name: Option<&str>, ml: &Value) -> Policy {
    match name {
        Some("torch") => {
            let targets = ml["torch"]["envInjection"]["targets"].as_array().into_iter().flatten();
            Policy::Torch {
                processes: ml["torch"].get("numProcPerNode").cloned(),
                targets: targets
                    .filter_map(|target| target["jobName"].as_str().map(str::to_owned))
                    .collect(),
            }
        }
        Some("mpi") => Policy::Mpi {
            slots: ml["mpi"]["numProcPerNode"].as_i64().unwrap_or(1),
            launcher_is_node: ml["mpi"]["runLauncherAsNode"].as_bool().unwrap_or(false),
        },
        Some("jax") => Policy::Jax,
        Some("xgboost") => Policy::XgBoost,
        Some("flux") => Policy::Flux,
        _ => Policy::Plain,
    }
}

fn step(replicated: &Value) -> Step {
    let job = &replicated["template"];
    let after = replicated["dependsOn"].as_array().into_iter().flatten();
    let after = after.filter(|dependency| dependency["status"] == "Complete");
    let ancestor = job.label(STEP).unwrap_or_default();
    let pods = job["spec"]["parallelism"].as_i64().unwrap_or(1);
    // A job with a step label always has one replica.
    let jobs = if ancestor.is_empty() { replicated["replicas"].as_i64().unwrap_or(1) } else { 1 };
    Step {
        name: replicated["name"].as_str().unwrap_or_default().to_owned(),
        ancestor: ancestor.to_owned(),
        pods: pods.saturating_mul(jobs),
        after: after
            .filter_map(|dependency| dependency["name"].as_str().map(str::to_owned))
            .collect(),
        job: json!({"template": job["spec"]["template"]}),
    }
}
