//! The trait that every job kind implements.
//!
//! A kind is one module plus one line in the registry ([`Resource`]). Sibling modules handle what
//! all kinds share: metadata, run policy, replica specs, pod templates, status and names.

use std::collections::BTreeMap;

use muster_apimachinery::{Column, Subresource};
use muster_model::annotations::Scope;
use muster_model::{GangSpec, JobKey, JobKind, RoleIndex};
use serde_json::{Map, Value};

use crate::jobs::replica::{self, Replica};
use crate::jobs::run_policy::{self, Policies, PolicyFields};
use crate::jobs::status::{self, JobView};
use crate::jobs::steps::Workflow;
use crate::jobs::trainjob::Runtimes;
use crate::jobs::update;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::registry::Resource;
use crate::resource::Source;
use crate::schema::Object;

/// The names and static properties of a job kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KindInfo {
    /// Group and version: `kubeflow.org/v1`.
    pub(crate) api_version: &'static str,
    /// The kind: `PyTorchJob`.
    pub(crate) kind: &'static str,
    /// The name of the resource in paths: `pytorchjobs`.
    pub(crate) plural: &'static str,
    /// The singular resource name: `pytorchjob`.
    pub(crate) singular: &'static str,
    /// Abbreviations of the resource name.
    pub(crate) short_names: &'static [&'static str],
    /// The value of the `operator-name` label of its replicas.
    pub(crate) operator_name: &'static str,
    /// Whether `replicaStatuses` carry a label selector.
    pub(crate) selector_in_status: bool,
}

impl KindInfo {
    /// What the kinds of the v1 training operator have in common. Each kind sets its names.
    pub(crate) const TRAINING: Self = Self {
        api_version: "kubeflow.org/v1",
        kind: "",
        plural: "",
        singular: "",
        short_names: &[],
        operator_name: "",
        selector_in_status: false,
    };

    /// Returns the kind as a model type.
    pub(crate) fn job_kind(&self) -> JobKind {
        JobKind(self.kind.to_owned())
    }
}

/// The input from which a kind expands a job.
pub(crate) struct Job<'m> {
    /// The job's name; empty if it is invalid, which is reported separately.
    pub(crate) name: &'m str,
    /// The job's namespace; empty if it is invalid.
    pub(crate) namespace: &'m str,
    pub(crate) metadata: JsonCursor<'m>,
    /// `spec`, checked against [`Kind::spec`].
    pub(crate) spec: JsonCursor<'m>,
    pub(crate) policies: &'m Policies,
    /// Kubernetes' gang fields; see [`crate::queues::scheduling::group::find`].
    pub(crate) group: JsonCursor<'m>,
    /// The runtimes that a TrainJob may refer to.
    pub(crate) runtimes: &'m Runtimes,
    /// The namespace's PodDefaults. The pod templates in `spec` already have them.
    pub(crate) pod_defaults: &'m [Value],
}

/// One kind of job.
pub(crate) trait Kind: Sync {
    fn kind_info(&self) -> &'static KindInfo;

    /// The fields of `spec`.
    fn spec(&self) -> &'static Object;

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
        crate::jobs::kubernetes::replica_templates(job, gang)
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

    /// Where the objects of this resource come from.
    fn source(&self) -> Source {
        Source::Jobs
    }

    /// Which of Muster's annotations have an effect on the job itself.
    fn scopes(&self) -> &'static [Scope] {
        &[Scope::Job]
    }

    /// The JSON pointer of the field that suspends a job; `None` if the kind cannot be suspended.
    fn suspend_path(&self) -> Option<&'static str> {
        Some("/spec/runPolicy/suspend")
    }

    /// The fields that may change after the creation of a job.
    fn mutable(&self) -> &'static [&'static str] {
        &update::TRAINING
    }

    /// Further fields that may change while a job is suspended. Changing them creates a new gang.
    fn mutable_suspended(&self) -> &'static [&'static str] {
        &update::TRAINING_SUSPENDED
    }

    /// The columns that `kubectl get` shows.
    fn columns(&self) -> &'static [Column] {
        const { &[Column::NAME, status::STATE, Column::AGE] }
    }

    /// The subresources of a job.
    fn subresources(&self) -> &'static [Subresource] {
        &[Subresource::STATUS]
    }

    /// Returns the status of a job, and adds displayed defaults to `spec`.
    fn show(&self, job: &JobView<'_>, spec: &mut Map<String, Value>) -> Map<String, Value> {
        status::training(job, self.kind_info(), spec)
    }
}

/// The `apiVersion` of the newest version of a kind; empty when it is not registered.
pub fn api_version_of(kind: &JobKind) -> &'static str {
    newest(kind).map_or("", |kind| kind.kind_info().api_version)
}

/// The newest version of a kind.
pub(crate) fn newest(kind: &JobKind) -> Option<&'static dyn Kind> {
    Resource::all().filter_map(Resource::job).find(|known| known.kind_info().kind == kind.0)
}
