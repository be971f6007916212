//! KServe's resources: InferenceService, InferenceGraph, ServingRuntime and ClusterServingRuntime.
//!
//! Admission and the controller read a manifest with the same code: admission reports what it
//! finds, and the controller takes the resulting [`Template`].

mod annotations;
mod container;
mod graph;
mod language;
mod runtime;
mod runtimes;
mod schema;
mod service;
mod settings;
mod spec;
mod status;
mod stock;
mod template;
#[cfg(test)]
mod tests;
mod validation;
mod values;

use muster_apimachinery::{Column, ResourceInfo, Subresource};
use muster_model::StatusConditions;

pub use self::annotations::{DeploymentMode, STOP_ANNOTATION};
pub(crate) use self::graph::InferenceGraph;
pub use self::graph::graph_of;
pub(crate) use self::runtime::ServingRuntime;
pub use self::runtimes::{RuntimeName, ServingRuntimes, Unservable};
pub(crate) use self::service::InferenceService;
pub use self::settings::Unavailable;
pub use self::spec::{Canary, ComponentSpec, Service};
pub use self::status::{
    Address, CanaryStatus, Component, ComponentStatus, Condition, ConditionType, Conditions,
    FailureInfo, FailureReason, GraphStatus, ModelCopies, ModelState, ModelStates, ModelStatus,
    ObservedVersion, RevisionStatus, ServiceStatus, TrafficTarget, TransitionStatus,
};
pub use self::template::{
    GRPC_ENDPOINT, HTTP_ENDPOINT, Location, Model, Ports, ReplicaTemplate, Template,
};
pub use crate::status::ConditionStatus;
use crate::status::status_cell;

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
/// Marks a Secret with the variables that `muster serve` gives to one revision. The controller
/// deletes it when no revision needs it any more.
pub const VARIABLES_LABEL: &str = "serving.muster.dev/variables";
/// The variable with the default for `--results` of the built-in server.
pub const RESULTS_VARIABLE: &str = "MUSTER_MODEL_RESULTS";
/// The name of the container that runs the server.
pub const SERVER_CONTAINER: &str = "kserve-container";
/// The field of a service's stored status that holds its revisions. Clients do not see it.
pub const ROLLOUTS_FIELD: &str = "rollouts";

const INFO: ResourceInfo = ResourceInfo {
    group: "serving.kserve.io",
    version: "v1alpha1",
    subresources: &[Subresource::STATUS],
    ..ResourceInfo::NAMESPACED
};

const URL: Column = Column::at("URL", "/status/url");
const READY: Column =
    Column::text("Ready", |object, _| status_cell(StatusConditions::of(object).find("Ready")));
