//! The page of a coordinator elsewhere, served on loopback: browsers do not trust a cluster's own authority.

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
use muster_apiserver::answer::Answer;
use muster_apiserver::body;
use muster_trust::Credentials;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpListener;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower_service::Service;

use super::browser::BrowserGuard;
use super::site;
use super::subject::Result;

/// The response header that tells the proxy the addresses of all members.
pub(super) const MEMBERS_HEADER: &str = "muster-members";

/// A member that is silent for so long is given up.
const PATIENCE: Duration = Duration::from_secs(3);

/// Passes the calls of the page to any member, with the user's credentials. The browser never has them.
#[derive(Debug)]
pub struct WebProxy {
    guard: BrowserGuard,
    credentials: Credentials,
    /// The one to ask comes first.
    members: Mutex<VecDeque<Member>>,
}

#[derive(Debug, Clone)]
struct Member {
    address: String,
    channel: Channel,
}

impl WebProxy {
    /// A proxy to the members at these URLs, separated by commas, and to those that they name.
    #[must_use]
    pub fn new(guard: BrowserGuard, servers: &str, credentials: Credentials) -> Self {
        let proxy = Self { guard, credentials, members: Mutex::default() };
        proxy.add_members(servers);
        proxy
    }

    /// Serves browsers until it is dropped.
    ///
    /// # Errors
    /// When the listener fails.
    pub async fn serve(self, listener: TcpListener) -> std::io::Result<()> {
        let proxy = Arc::new(self);
        let answer = |ConnectInfo(from): ConnectInfo<SocketAddr>, request: Request| async move {
            site::serve(&proxy.guard, from, request, |request| proxy.pass(request)).await
        };
        let routes = Router::new().fallback(answer);
        let listener = listener.tap_io(|socket| drop(socket.set_nodelay(true)));
        axum::serve(listener, routes.into_make_service_with_connect_info::<SocketAddr>()).await
    }

    fn members(&self) -> MutexGuard<'_, VecDeque<Member>> {
        self.members.lock()
    }

    fn add_members(&self, list: &str) {
        let (mut members, dialler) = (self.members(), self.credentials.dialler());
        for url in list.split(',') {
            let address = url.trim().trim_end_matches('/').rsplit('/').next().unwrap_or_default();
            if members.iter().all(|known| known.address != address)
                && let Ok(endpoint) = dialler.endpoint(address)
            {
                let endpoint = endpoint
                    .connect_timeout(PATIENCE)
                    .http2_keep_alive_interval(PATIENCE)
                    .keep_alive_timeout(PATIENCE);
                members.push_back(Member {
                    address: address.into(),
                    channel: dialler.channel(&endpoint),
                });
            }
        }
    }

    async fn pass(&self, request: Request) -> Result<Answer> {
        let (head, body) = request.into_parts();
        let bytes = Bytes::from(body::read(body, body::MAX_BODY_BYTES).await?);
        let members = self.members().clone();
        // A change whose answer was lost may have been made, so it is not sent again.
        let tries = if head.method == Method::GET { members.len() } else { 1 };
        let mut last = Err(ApiStatus::unavailable("no member of the coordinator answers", 1));
        for member in members.into_iter().take(tries) {
            let mut request = Request::new(tonic::body::Body::new(Body::from(bytes.clone())));
            *request.method_mut() = head.method.clone();
            *request.uri_mut() = head.uri.clone();
            match self.send(member.channel, request).await {
                Some(answer) if answer.status() == StatusCode::SERVICE_UNAVAILABLE => {
                    last = Ok(answer)
                }
                Some(answer) => return self.for_browser(answer),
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
    ) -> Option<Answer> {
        std::future::poll_fn(|context| channel.poll_ready(context)).await.ok()?;
        let mut service = InterceptedService::new(channel, self.credentials.clone());
        Some(service.call(request).await.ok()?.map(Body::new))
    }

    fn for_browser(&self, mut answer: Answer) -> Result<Answer> {
        // The guard of the gRPC port refuses in gRPC's form.
        if let Some(status) = Status::from_header_map(answer.headers()) {
            let message = match status.code() {
                Code::Unimplemented => "this coordinator is too old to have a web page; upgrade it",
                _ => status.message(),
            };
            return Err(ApiStatus::new(StatusReason::Forbidden, message));
        }
        if let Some(members) = answer.headers_mut().remove(MEMBERS_HEADER) {
            self.add_members(members.to_str().unwrap_or_default());
        }
        *answer.version_mut() = http::Version::HTTP_11;
        Ok(answer)
    }
}
