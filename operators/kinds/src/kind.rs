//! What a kind of job has to provide.
//!
//! A kind is a file or folder of its own and one line in the register ([`Resource`]). Everything that kinds share (metadata,
//! run policy, replica specs, pod templates, status, names) is read by the modules beside this one.

use std::collections::BTreeMap;

use muster_apimachinery::{Column, Subresource};
use muster_model::annotations::Scope;
use muster_model::{GangSpec, JobKey, JobKind, RoleIndex};
use serde_json::{Map, Value};

use crate::findings::Findings;
use crate::node::Node;
use crate::register::Resource;
use crate::replica::{self, Replica};
use crate::resource::Source;
use crate::run_policy::{self, Places, Policies};
use crate::schema::Object;
use crate::status::{self, JobView};
use crate::trainjob::Runtimes;
use crate::update;

/// What a kind is called.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Facts {
    /// Group and version: `kubeflow.org/v1`.
    pub(crate) api_version: &'static str,
    /// The kind: `PyTorchJob`.
    pub(crate) kind: &'static str,
    /// The name of the resource in paths: `pytorchjobs`.
    pub(crate) plural: &'static str,
    /// Its name for one of them: `pytorchjob`.
    pub(crate) singular: &'static str,
    /// Abbreviations of it.
    pub(crate) short_names: &'static [&'static str],
    /// The value of the `operator-name` label of its replicas.
    pub(crate) operator_name: &'static str,
    /// Whether `replicaStatuses` carry a label selector.
    pub(crate) selector_in_status: bool,
}

impl Facts {
    /// The kind as the model names it.
    pub(crate) fn job_kind(&self) -> JobKind {
        JobKind(self.kind.to_owned())
    }
}

/// A job as a kind sees it.
pub(crate) struct Job<'m> {
    /// Its name, empty when that is an error of its own.
    pub(crate) name: &'m str,
    /// Likewise.
    pub(crate) namespace: &'m str,
    pub(crate) metadata: Node<'m>,
    /// `spec`, checked against [`Kind::spec`].
    pub(crate) spec: Node<'m>,
    pub(crate) policies: &'m Policies,
    /// What a TrainJob may refer to.
    pub(crate) runtimes: &'m Runtimes,
}

/// One kind of job.
pub(crate) trait Kind: Sync {
    fn facts(&self) -> &'static Facts;

    /// The fields of `spec`.
    fn spec(&self) -> &'static Object;

    /// Validates a job and says what it means. The gang counts only when there are no errors;
    /// `None` when there is nothing to build one from.
    fn expand(&self, job: &Job<'_>, to: &mut Findings) -> Option<GangSpec>;

    /// Whether a replica carries the label `training.kubeflow.org/job-role: master`.
    fn is_master(&self, gang: &GangSpec, role: RoleIndex, index: u32) -> bool;

    /// Reads the policies of a job from its `spec`.
    fn policies(&self, spec: &Node<'_>, to: &mut Findings) -> Policies {
        let policy = &spec.field("runPolicy");
        let managers = &run_policy::TRAINING_MANAGERS;
        run_policy::read(&Places { policy, older: None, managers }, to)
    }

    /// Adds the labels that a replica carries beside those of its template, and wins over these. Asked of the newest
    /// version of a kind.
    fn label(&self, job: &JobKey, replica: Replica<'_>, labels: &mut BTreeMap<String, String>) {
        replica::training_labels(self.facts(), job, replica, labels);
        if self.is_master(replica.gang, replica.role, replica.index) {
            replica::set_label(labels, "job-role", "master");
        }
    }

    /// What the objects of its resource are made from.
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

    /// What else may change while a job is suspended. It is made a new gang of.
    fn mutable_suspended(&self) -> &'static [&'static str] {
        &update::TRAINING_SUSPENDED
    }

    /// The columns that `kubectl get` shows.
    fn columns(&self) -> &'static [Column] {
        const { &[Column::NAME, status::STATE, Column::AGE] }
    }

    /// Parts of a job with paths of their own.
    fn subresources(&self) -> &'static [Subresource] {
        &[Subresource::STATUS]
    }

    /// The status of a job, and what its `spec` is shown with.
    fn show(&self, job: &JobView<'_>, spec: &mut Map<String, Value>) -> Map<String, Value> {
        status::training(job, self.facts(), spec)
    }
}

/// The `apiVersion` of the newest version of a kind; empty when it is not registered.
#[must_use]
pub fn api_version_of(kind: &JobKind) -> &'static str {
    newest(kind).map_or("", |kind| kind.facts().api_version)
}

/// The newest version of a kind.
pub(crate) fn newest(kind: &JobKind) -> Option<&'static dyn Kind> {
    Resource::all().filter_map(Resource::job).find(|known| known.facts().kind == kind.0)
}
