//! KServe's resources: InferenceService, InferenceGraph, ServingRuntime and ClusterServingRuntime.

mod status;

pub use self::status::{
    Address, CanaryStatus, Component, ComponentStatus, Condition, ConditionStatus, ConditionType,
    Conditions, FailureInfo, FailureReason, GraphStatus, ModelCopies, ModelState, ModelStates,
    ModelStatus, RevisionStatus, ServiceStatus, TrafficTarget, TransitionStatus,
};

/// The resource of InferenceServices, as object keys name it.
pub const SERVICES: &str = "inferenceservices.serving.kserve.io";
/// The resource of InferenceGraphs.
pub const GRAPHS: &str = "inferencegraphs.serving.kserve.io";
/// The resource of ServingRuntimes.
pub const RUNTIMES: &str = "servingruntimes.serving.kserve.io";
/// The resource of ClusterServingRuntimes.
pub const CLUSTER_RUNTIMES: &str = "clusterservingruntimes.serving.kserve.io";

/// The label of a pod that holds the name of its InferenceService.
pub const SERVICE_LABEL: &str = "serving.kserve.io/inferenceservice";
/// The label of a pod that holds the name of its [`Component`].
pub const COMPONENT_LABEL: &str = "component";
/// The label of a pod that holds the name of its revision.
pub const REVISION_LABEL: &str = "serving.knative.dev/revision";
/// The name of the container that runs the server.
pub const SERVER_CONTAINER: &str = "kserve-container";
