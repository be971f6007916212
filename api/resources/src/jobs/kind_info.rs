//! The static properties of a job kind.

use muster_apimachinery::{Column, Subresource};
use muster_model::JobKind;
use muster_model::annotations::Scope;

use crate::jobs::status;
use crate::schema::Object;
use crate::source::Source;

/// The mutable fields of the v1 training kinds. The last three have no effect in Muster.
const TRAINING_MUTABLE: [&str; 8] = [
    "spec.runPolicy.activeDeadlineSeconds",
    "spec.runPolicy.backoffLimit",
    "spec.runPolicy.cleanPodPolicy",
    "spec.runPolicy.suspend",
    "spec.runPolicy.ttlSecondsAfterFinished",
    "spec.runPolicy.schedulingPolicy.minAvailable",
    "spec.runPolicy.schedulingPolicy.minResources",
    "spec.runPolicy.schedulingPolicy.scheduleTimeoutSeconds",
];

/// Further fields of those kinds that are mutable while a job is suspended.
const TRAINING_MUTABLE_SUSPENDED: [&str; 7] = [
    "spec.jaxReplicaSpecs",
    "spec.mpiReplicaSpecs",
    "spec.mxReplicaSpecs",
    "spec.paddleReplicaSpecs",
    "spec.pytorchReplicaSpecs",
    "spec.tfReplicaSpecs",
    "spec.xgbReplicaSpecs",
];

/// The names and static properties of a job kind.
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
    /// The fields of `spec`.
    pub(crate) spec: &'static Object,
    /// Where the objects of this resource come from.
    pub(crate) source: Source,
    /// Which of Muster's annotations have an effect on the job itself.
    pub(crate) scopes: &'static [Scope],
    /// The JSON pointer of the field that suspends a job; `None` if the kind cannot be suspended.
    pub(crate) suspend_path: Option<&'static str>,
    /// The fields that may change after the creation of a job.
    pub(crate) mutable: &'static [&'static str],
    /// Further fields that may change while a job is suspended. Changing them creates a new gang.
    pub(crate) mutable_suspended: &'static [&'static str],
    /// The columns that `kubectl get` shows.
    pub(crate) columns: &'static [Column],
    /// The subresources of a job.
    pub(crate) subresources: &'static [Subresource],
}

impl KindInfo {
    /// What the kinds of the v1 training operator have in common. Each kind sets its names, its
    /// `spec`, and whatever else differs.
    pub(crate) const TRAINING: Self = Self {
        api_version: "kubeflow.org/v1",
        kind: "",
        plural: "",
        singular: "",
        short_names: &[],
        operator_name: "",
        selector_in_status: false,
        spec: &Object { name: "", fields: &[] },
        source: Source::Jobs,
        scopes: &[Scope::Job],
        suspend_path: Some("/spec/runPolicy/suspend"),
        mutable: &TRAINING_MUTABLE,
        mutable_suspended: &TRAINING_MUTABLE_SUSPENDED,
        columns: &[Column::NAME, status::STATE, Column::AGE],
        subresources: &[Subresource::STATUS],
    };

    /// Returns the kind as a model type.
    pub(crate) fn job_kind(&self) -> JobKind {
        JobKind(self.kind.to_owned())
    }
}
