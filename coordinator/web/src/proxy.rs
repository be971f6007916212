//! Serves the page of a remote coordinator on loopback, because browsers do not trust a cluster's
//! own CA.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, Request};
use axum::serve::ListenerExt as _;
use http::{Method, StatusCode};
use muster_apimachinery::{ApiStatus, StatusReason};
use muster_apiserver::body;
use muster_apiserver::response::HttpResponse;
use muster_client::NotebookProxy;
use muster_trust::Credentials;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpListener;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tower_service::Service;

use super::browser::BrowserGuard;
use super::subject::Result;
use super::{notebook, site, streams};

/// The response header that tells the proxy the addresses of all members.
pub(super) const MEMBERS_HEADER: &str = "muster-members";

/// The connect timeout, and the keep-alive interval and timeout, for connections to members.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);

/// Forwards the page's calls to any member with the user's credentials, which the browser
/// never sees.
#[derive(Debug)]
pub struct WebProxy {
    guard: BrowserGuard,
    credentials: Credentials,
    /// The members in the order in which they are tried.
    members: Mutex<VecDeque<Member>>,
}

#[derive(Debug, Clone)]
struct Member {
    address: String,
    channel: Channel,
}

impl WebProxy {
    /// Creates a proxy to the comma-separated URLs in `servers`. It learns of other members
    /// from responses.
    pub fn new(guard: BrowserGuard, servers: &str, credentials: Credentials) -> Self {
        let proxy = Self { guard, credentials, members: Mutex::default() };
        proxy.add_members(servers);
        proxy
    }

    /// Serves browsers until the future is dropped. Notebooks get a port of their own, because they
    /// must not share the page's origin.
    ///
    /// # Errors
    /// When the listener fails.
    pub async fn serve(self, listener: TcpListener) -> std::io::Result<()> {
        let servers: Vec<String> = self.members().iter().map(|one| one.address.clone()).collect();
        let notebooks = NotebookProxy::new(&servers.join(","), &self.credentials);
        let notebook_listener = NotebookProxy::bind().await?;
        let notebook_port = notebook_listener.local_addr()?.port();
        let proxy = Arc::new(self);
        let handler = move |from: ConnectInfo<SocketAddr>, request: Request| async move {
            let ConnectInfo(from) = from;
            let response =
                site::serve(&proxy.guard, from, request, |request| proxy.forward(request)).await;
            notebook::with_port(response, Some(notebook_port))
        };
        let routes = Router::new().fallback(handler);
        let listener = listener.tap_io(|socket| drop(socket.set_nodelay(true)));
        let pages =
            axum::serve(listener, routes.into_make_service_with_connect_info::<SocketAddr>());
        tokio::select! {
            served = pages.into_future() => served,
            served = notebooks.serve(notebook_listener) => served,
        }
    }

    fn members(&self) -> MutexGuard<'_, VecDeque<Member>> {
        self.members.lock()
    }

    fn add_members(&self, list: &str) {
        let mut members = self.members();
        let dialer = self.credentials.dialer();
        for url in list.split(',') {
            let address = url.trim().trim_end_matches('/').rsplit('/').next().unwrap_or_default();
            if members.iter().all(|member| member.address != address)
                && let Ok(endpoint) = dialer.endpoint(address)
            {
                let endpoint = endpoint
                    .connect_timeout(MEMBER_TIMEOUT)
                    .http2_keep_alive_interval(MEMBER_TIMEOUT)
                    .keep_alive_timeout(MEMBER_TIMEOUT);
                members.push_back(Member {
                    address: address.into(),
                    channel: dialer.channel(&endpoint),
                });
            }
        }
    }

    async fn forward(&self, request: Request) -> Result<HttpResponse> {
        let (head, body) = request.into_parts();
        let bytes = Bytes::from(body::read(body, body::MAX_BODY_BYTES).await?);
        let members = self.members().clone();
        // Only reads are retried, because a write whose response was lost may have been applied.
        let max_attempts = if head.method == Method::GET { members.len() } else { 1 };
        let mut last = Err(ApiStatus::unavailable("no member of the coordinator responds", 1));
        for member in members.into_iter().take(max_attempts) {
            let mut request = Request::new(tonic::body::Body::new(Body::from(bytes.clone())));
            *request.method_mut() = head.method.clone();
            *request.uri_mut() = head.uri.clone();
            match self.send(member.channel, request).await {
                Some(response) if response.status() == StatusCode::SERVICE_UNAVAILABLE => {
                    last = Ok(response)
                }
                Some(response) if head.uri.path() == "/web/stream" => {
                    return self.for_browser(response.map(streams::end_at_error));
                }
                Some(response) => return self.for_browser(response),
                None => {}
            }
            let mut members = self.members();
            if members[0].address == member.address {
                members.rotate_left(1);
            }
        }
        self.for_browser(last?)
    }

    async fn send(
        &self,
        mut channel: Channel,
        request: Request<tonic::body::Body>,
    ) -> Option<HttpResponse> {
        std::future::poll_fn(|context| channel.poll_ready(context)).await.ok()?;
        let mut service = InterceptedService::new(channel, self.credentials.clone());
        Some(service.call(request).await.ok()?.map(Body::new))
    }

    fn for_browser(&self, mut response: HttpResponse) -> Result<HttpResponse> {
        // The guard on the gRPC port reports errors as gRPC statuses.
        if let Some(status) = Status::from_header_map(response.headers()) {
            return Err(ApiStatus::new(StatusReason::Forbidden, status.message()));
        }
        if let Some(members) = response.headers_mut().remove(MEMBERS_HEADER) {
            self.add_members(members.to_str().unwrap_or_default());
        }
        *response.version_mut() = http::Version::HTTP_11;
        Ok(response)
    }
}
