//! The status of InferenceServices and InferenceGraphs, in KServe's format.

use std::collections::BTreeMap;

use derive_more::Display;
use muster_model::{ModelPin, Timestamp};
use serde::{Deserialize, Serialize};

use crate::parse::rfc3339::rfc3339;
use crate::status::{ConditionStatus, ResourceStatus};

/// A part of an InferenceService that has replicas of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
#[display("{}", self.as_str())]
pub enum Component {
    /// Serves the model.
    Predictor,
    /// Receives requests in place of the predictor, and calls it.
    Transformer,
    /// Answers `:explain` requests.
    Explainer,
}

impl Component {
    /// All components, the predictor first.
    pub const ALL: [Self; 3] = [Self::Predictor, Self::Transformer, Self::Explainer];

    /// The name of the component's field in `spec`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Predictor => "predictor",
            Self::Transformer => "transformer",
            Self::Explainer => "explainer",
        }
    }

    /// The condition that says whether the component answers requests.
    pub fn condition(self) -> ConditionType {
        match self {
            Self::Predictor => ConditionType::PredictorReady,
            Self::Transformer => ConditionType::TransformerReady,
            Self::Explainer => ConditionType::ExplainerReady,
        }
    }
}

/// The `status` of an InferenceService.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceStatus {
    /// The `metadata.generation` that the status describes. Until an update serves, it is still
    /// that of the previous manifest.
    pub observed_generation: u64,
    /// The URL to which a client appends a path such as `/v1/models/NAME:predict`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<Address>,
    pub conditions: Conditions,
    pub components: BTreeMap<Component, ComponentStatus>,
    pub model_status: ModelStatus,
    pub deployment_mode: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serving_runtime_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_serving_runtime_name: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub canary_statuses: Vec<CanaryStatus>,
    /// The stored versions that the manifest names. An alias moves without a new generation, so the
    /// status is current only while each of them still has its number.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub observed_versions: Vec<ObservedVersion>,
}

/// What `model://MODEL@VERSION` meant when a status was written.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ObservedVersion {
    pub model: String,
    /// A number or an alias, as in the manifest.
    pub version: String,
    /// `None` if there was no such version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<u32>,
}

impl ResourceStatus for ServiceStatus {}

impl ServiceStatus {
    /// Whether the controller has seen this `metadata.generation`, even if the update is still in
    /// progress.
    pub fn has_observed(&self, generation: u64) -> bool {
        let latest = self.conditions.get(ConditionType::LatestDeploymentReady);
        latest.and_then(|latest| latest.observed_generation) == Some(generation)
    }
}

/// The `status` of an InferenceGraph.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GraphStatus {
    /// The `metadata.generation` that the status describes.
    pub observed_generation: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    pub conditions: Conditions,
}

impl ResourceStatus for GraphStatus {}

/// The address of a service for clients inside the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    pub url: String,
}

/// The revisions of a component, and their shares of its requests.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ComponentStatus {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The revision that the manifest describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latest_created_revision: Option<String>,
    /// The newest revision that has loaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latest_ready_revision: Option<String>,
    /// The stable revision: the last one that had all requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latest_rolledout_revision: Option<String>,
    /// The revision that was stable before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_rolledout_revision: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub traffic: Vec<TrafficTarget>,
    /// The revisions that are in use. KServe has no such field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revisions: Vec<RevisionStatus>,
}

/// One revision's share of the requests.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TrafficTarget {
    pub revision_name: String,
    pub percent: u32,
    pub latest_revision: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// The URL of the tag, which reaches the revision whatever its share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

/// The replicas of one revision.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RevisionStatus {
    pub name: String,
    /// How many replicas it should have.
    pub replicas: u32,
    pub ready_replicas: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_uri: Option<String>,
    /// The content of its models, once a replica has served them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pins: Vec<ModelPin>,
}

/// The state of one entry of `spec.canary`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CanaryStatus {
    pub name: String,
    pub ready: bool,
    /// The share that the canary gets now, which is 0 unless it is ready.
    pub traffic_percent: u32,
    pub model_status: ModelStatus,
}

/// The state of the model that serves, and of the one that the manifest names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ModelStatus {
    pub transition_status: TransitionStatus,
    pub states: ModelStates,
    pub copies: ModelCopies,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_failure_info: Option<FailureInfo>,
}

/// Whether the model that serves is the one that the manifest names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum TransitionStatus {
    UpToDate,
    #[default]
    InProgress,
    BlockedByFailedLoad,
    InvalidSpec,
}

/// See [`ModelStatus::states`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ModelStates {
    /// The model that serves.
    pub active_model_state: ModelState,
    /// The model that the manifest names.
    pub target_model_state: ModelState,
}

/// The state of a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ModelState {
    /// No replica has started.
    #[default]
    Pending,
    /// The model has loaded before, and the next request starts a replica.
    Standby,
    Loading,
    Loaded,
    FailedToLoad,
}

/// How many replicas have loaded the model, and how many have failed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ModelCopies {
    pub total_copies: u32,
    pub failed_copies: u32,
}

/// Why the model that the manifest names does not serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailureInfo {
    pub reason: FailureReason,
    /// The cause, with the last log lines of a server that has exited.
    pub message: String,
    /// The pod that has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model_revision_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
}

/// See [`FailureInfo::reason`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{self:?}")]
pub enum FailureReason {
    ModelLoadFailed,
    RuntimeUnhealthy,
    RuntimeDisabled,
    NoSupportingRuntime,
    RuntimeNotRecognized,
    InvalidPredictorSpec,
}

/// What a condition is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ConditionType {
    CanaryPredictorReady,
    ExplainerReady,
    IngressReady,
    /// Whether the revisions that the manifest describes have loaded.
    LatestDeploymentReady,
    PredictorReady,
    /// Whether a prediction would succeed.
    Ready,
    RoutesReady,
    Stopped,
    TransformerReady,
}

/// A condition in Knative's format.
pub type Condition = crate::status::Condition<ConditionType>;

/// The conditions of an object, sorted by type.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Conditions(Vec<Condition>);

impl Conditions {
    /// Sorts `conditions` and sets their transition times: that of `previous` if the status is
    /// unchanged, and otherwise `now`.
    pub fn following(previous: &Self, mut conditions: Vec<Condition>, now: Timestamp) -> Self {
        conditions.sort_by_key(|condition| condition.kind);
        for condition in &mut conditions {
            let unchanged =
                previous.get(condition.kind).filter(|old| old.status == condition.status);
            condition.last_transition_time =
                unchanged.map_or_else(|| rfc3339(now), |old| old.last_transition_time.clone());
        }
        Self(conditions)
    }

    /// Returns the condition of a type.
    pub fn get(&self, kind: ConditionType) -> Option<&Condition> {
        self.0.iter().find(|condition| condition.kind == kind)
    }

    /// Whether the condition of a type exists and holds.
    pub fn is_true(&self, kind: ConditionType) -> bool {
        self.get(kind).is_some_and(|condition| condition.status == ConditionStatus::True)
    }
}
