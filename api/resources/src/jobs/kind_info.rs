//! What labels and statuses need to know about a job kind.

use muster_model::JobKind;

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
