//! What the gateway serves. A controller publishes one [`Routing`] for each of its objects.

mod graph;
pub mod notebook;
mod scaling;

use std::collections::BTreeMap;

use derive_more::Display;
use serde::{Deserialize, Serialize};

pub use graph::{Graph, GraphNode, GraphStep, NodeKind, ROOT_NODE, StepTarget, check_condition};
pub use notebook::NotebookRoute;
pub use scaling::{InvalidAnnotation, ScaleMetric, Scaling};

use crate::ids::JobId;
use crate::time::Millis;

/// The start of every path that names a route. `NAMESPACE/NAME` follows.
pub const PATH_PREFIX: &str = "/serving/";
/// The default of [`Backend::timeout`].
pub const DEFAULT_TIMEOUT: Millis = Millis(300_000);
/// The default of [`Backend::max_queue`].
pub const DEFAULT_MAX_QUEUE: u32 = 1000;

/// Returns the URL of a route at the gateway whose URL is `gateway`.
pub fn route_url(gateway: &str, namespace: &str, route: &str) -> String {
    format!("{gateway}{PATH_PREFIX}{namespace}/{route}")
}

/// The name of a backend, such as `iris-predictor-00002`. It is unique within a [`Routing`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct BackendName(pub String);

/// The routes of one object, and the backends to which they lead.
///
/// The values are boxed because a map allocates room for eleven at once, and most have one or two.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Routing {
    /// The routes by name. If two objects of a namespace use the same name, the older one has it.
    pub routes: BTreeMap<String, Box<Route>>,
    /// A backend is scaled even if no route leads to it.
    pub backends: BTreeMap<BackendName, Box<Backend>>,
    /// The notebook that has the name of the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notebook: Option<NotebookRoute>,
}

impl Routing {
    /// Whether there is nothing to serve or to scale.
    pub fn is_empty(&self) -> bool {
        self.routes.is_empty() && self.backends.is_empty() && self.notebook.is_none()
    }
}

/// A name that clients can call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    pub target: Target,
    /// The route that gets requests whose path ends in `:explain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub explainer: Option<String>,
    /// The path to which a step of a graph posts, such as `/v1/models/iris:predict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predict_path: Option<String>,
}

impl From<Target> for Route {
    fn from(target: Target) -> Self {
        Self { target, explainer: None, predict_path: None }
    }
}

/// Where the requests of a route go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// To backends of the same [`Routing`], in proportion to their weights.
    Backends(BTreeMap<BackendName, u32>),
    /// Through a graph, which the gateway executes.
    Graph(Graph),
    /// Nowhere: they are answered with status 503 and this message.
    Unavailable(String),
}

/// A set of equal replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    /// The jobs that may get requests, each once its replica is ready.
    pub jobs: Vec<JobId>,
    /// The name of the replicas' endpoint for HTTP.
    pub endpoint: String,
    /// Whether `endpoint` speaks HTTP/2 without TLS, and not HTTP/1.1.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_http2: bool,
    /// The name of the endpoint for gRPC. Without one, gRPC goes to `endpoint`, over HTTP/2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grpc_endpoint: Option<String>,
    /// The maximum number of requests that one replica handles at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// The maximum number of requests that wait for a replica at one gateway.
    pub max_queue: u32,
    /// How long a replica may take to start its response.
    pub timeout: Millis,
    pub scaling: Scaling,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batching: Option<Batching>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logging: Option<Logging>,
    /// Why replicas fail to start. While none is ready, requests get status 503 and this message
    /// instead of waiting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl Backend {
    /// Returns a backend without jobs, with default settings.
    pub fn new(endpoint: impl Into<String>) -> Self {
        Self {
            jobs: Vec::new(),
            endpoint: endpoint.into(),
            is_http2: false,
            grpc_endpoint: None,
            concurrency: None,
            max_queue: DEFAULT_MAX_QUEUE,
            timeout: DEFAULT_TIMEOUT,
            scaling: Scaling::default(),
            batching: None,
            logging: None,
            failure: None,
        }
    }
}

/// Joins the `instances` of `:predict` requests into one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batching {
    /// A batch is sent when it has this many instances.
    pub max_size: u32,
    /// A batch is sent when its first request has waited this long.
    pub max_latency: Millis,
}

/// Sends copies of requests and responses to a URL, as CloudEvents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logging {
    pub url: String,
    pub requests: bool,
    pub responses: bool,
    /// The names of the request headers that are copied to the extension `metadata`.
    pub headers: Vec<String>,
    /// Further attributes of every event, such as `component`, by their lower-case names.
    pub attributes: BTreeMap<String, String>,
}
