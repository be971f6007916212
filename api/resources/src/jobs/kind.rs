//! The trait that every job kind implements.
//!
//! A kind is one module plus one line in [`crate::jobs::kinds`]. Sibling modules handle what
//! all kinds share: metadata, run policy, replica specs, pod templates, status and names.

use std::collections::BTreeMap;

use muster_model::{GangSpec, JobKey, RoleIndex};
use serde_json::{Map, Value};

use crate::jobs::kind_info::KindInfo;
use crate::jobs::replica::{self, Replica};
use crate::jobs::run_policy::{self, Policies, PolicyFields};
use crate::jobs::status::{self, JobView};
use crate::jobs::steps::Workflow;
use crate::jobs::trainjob::runtimes::Runtimes;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// The input from which a kind expands a job.
pub(crate) struct Job<'m> {
    pub(crate) kind_info: &'static KindInfo,
    /// The job's name; empty if it is invalid, which is reported separately.
    pub(crate) name: &'m str,
    /// The job's namespace; empty if it is invalid.
    pub(crate) namespace: &'m str,
    pub(crate) metadata: JsonCursor<'m>,
    /// `spec`, checked against [`KindInfo::spec`].
    pub(crate) spec: JsonCursor<'m>,
    pub(crate) policies: &'m Policies,
    /// Kubernetes' gang fields; see [`crate::queues::scheduling::group::find`].
    pub(crate) group: JsonCursor<'m>,
    /// The runtimes that a TrainJob may refer to.
    pub(crate) runtimes: &'m Runtimes,
    /// The namespace's PodDefaults. The pod templates in `spec` already have them.
    pub(crate) pod_defaults: &'m [Value],
    /// Returns the kind that a name such as `pytorchjobs` stands for, if a job can wait for it.
    pub(crate) dependency_kind: fn(&str) -> Option<&'static str>,
}

/// One kind of job.
pub(crate) trait Kind: Sync {
    fn kind_info(&self) -> &'static KindInfo;

    /// Validates a job and expands it into a gang. The gang is used only if no errors were
    /// reported. Returns `None` if no gang can be built.
    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec>;

    /// Expands a valid job into several gangs. Returns `None` if it is a single gang.
    fn workflow(&self, _job: &Job<'_>, _findings: &mut Findings) -> Option<Workflow> {
        None
    }

    /// Whether a replica carries the label `training.kubeflow.org/job-role: master`.
    fn is_master(&self, gang: &GangSpec, role: RoleIndex, index: u32) -> bool;

    /// The pod template of each role of an accepted job.
    fn pod_templates(&self, job: &Job<'_>, gang: &GangSpec) -> Vec<Value> {
        replica_templates(job, gang)
    }

    /// Reads the policies of a job from its `spec`.
    fn policies(&self, spec: &JsonCursor<'_>, findings: &mut Findings) -> Policies {
        let policy = &spec.field("runPolicy");
        let managers = &run_policy::TRAINING_MANAGERS;
        run_policy::read(&PolicyFields { policy, older: None, managers }, findings)
    }

    /// Adds the kind's labels to a replica, overriding those of its template. Called on the newest
    /// version of a kind.
    fn label(&self, job: &JobKey, replica: Replica<'_>, labels: &mut BTreeMap<String, String>) {
        replica::training_labels(self.kind_info(), job, replica, labels);
        if self.is_master(replica.gang, replica.role, replica.index) {
            replica::set_label(labels, "job-role", "master");
        }
    }

    /// Returns the status of a job, and adds displayed defaults to `spec`.
    fn show(&self, job: &JobView<'_>, spec: &mut Map<String, Value>) -> Map<String, Value> {
        status::training(job, self.kind_info(), spec)
    }
}

/// Returns the templates of a kind that has a map of replica specs.
fn replica_templates(job: &Job<'_>, gang: &GangSpec) -> Vec<Value> {
    let template = |role: &str| {
        let (_, specs) = job.spec.entries().find(|(name, _)| name.ends_with("ReplicaSpecs"))?;
        let (_, spec) = specs.entries().find(|(name, _)| name.eq_ignore_ascii_case(role))?;
        spec.field("template").value().cloned()
    };
    gang.roles.iter().map(|role| template(&role.name.0).unwrap_or_default()).collect()
}
