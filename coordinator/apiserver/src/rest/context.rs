//! The shared context and the request types that handlers receive.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, Method};
use muster_apimachinery::{ApiStatus, Query};
use muster_driver::Driver;
use muster_service::Tasks;
use muster_sessions::{AgentCalls, Hub, PeerDialer};

use super::body;
use super::feed::Feed;
use super::route::Target;
use crate::access::{Caller, Guard};
use crate::buckets::NamespaceBuckets;
use crate::write::Writer;

/// The services shared by the handlers of every HTTP API.
#[derive(Debug, Clone)]
pub struct RestContext {
    /// Reads the replicated state and submits commands.
    pub driver: Driver,
    /// The cache of rendered objects.
    pub feed: Arc<Feed>,
    /// Creates, changes and deletes objects.
    pub writer: Writer,
    /// Notifies watchers of changes.
    pub hub: Arc<Hub>,
    /// Calls agents for the logs, processes and ports of replicas.
    pub calls: Arc<AgentCalls>,
    /// Opens the buckets that hold artifacts.
    pub buckets: NamespaceBuckets,
    /// Authenticates callers.
    pub guard: Arc<Guard>,
    /// The identity provider, if single sign-on is configured.
    pub provider: Option<Arc<muster_oidc::RelyingParty>>,
    /// Connects to other members.
    pub dial: PeerDialer,
    /// Runs the background tasks of streaming responses.
    pub tasks: Tasks,
}

/// An authenticated request whose body has been read.
pub struct ReceivedRequest {
    pub caller: Caller,
    pub method: Method,
    /// The path, with its query.
    pub target: String,
    pub headers: HeaderMap,
    pub bytes: Vec<u8>,
    /// Whether another member forwarded it. A request is forwarded at most once.
    pub is_forwarded: bool,
}

impl ReceivedRequest {
    /// Reads the body of a request. The body of a GET request is ignored.
    ///
    /// # Errors
    /// When the body cannot be read or is larger than `max_bytes`.
    pub async fn read(
        caller: Caller,
        request: Request,
        max_bytes: usize,
    ) -> Result<Self, ApiStatus> {
        let (head, body) = request.into_parts();
        let bytes = match head.method {
            Method::GET => Vec::new(),
            _ => body::read(body, max_bytes).await?,
        };
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str()).to_owned();
        Ok(Self {
            caller,
            method: head.method,
            target,
            headers: head.headers,
            bytes,
            is_forwarded: false,
        })
    }

    /// Returns the path without its query.
    pub fn path(&self) -> &str {
        self.target.split_once('?').map_or(&self.target, |(path, _)| path)
    }
}

/// A request for a resource of the Kubernetes-style API.
pub(super) struct ResourceRequest {
    pub(super) caller: Caller,
    pub(super) target: Target,
    pub(super) query: Query,
    pub(super) headers: HeaderMap,
    pub(super) bytes: Vec<u8>,
}
