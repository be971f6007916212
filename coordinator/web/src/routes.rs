//! The entry points of the page, and the table of its calls.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::extract::Request;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use muster_apimachinery::{ApiStatus, Query};
use muster_apiserver::answer::{self, Answer};
use muster_apiserver::{Caller, Received, RestContext, body, forward, user};
use muster_trust::Peer;

use super::browser::{BrowserGuard, Call};
use super::proxy::MEMBERS_HEADER;
use super::streams::{self, WebStreams};
use super::subject::Result;
use super::{actions, log, site, submit};

/// Whether a path is that of the page, one of its files, or one of its calls.
#[must_use]
pub fn is_site(path: &str) -> bool {
    path == "/" || path.starts_with("/assets/") || is_call(path)
}

/// Whether a path is that of a call of the page.
#[must_use]
pub fn is_call(path: &str) -> bool {
    path.starts_with("/web/")
}

/// Serves the page. As a tower service it offers the page's calls as plain HTTP/2 among the gRPC services, behind their guard.
#[derive(Debug, Clone)]
pub struct WebService {
    pub context: RestContext,
    pub browsers: Arc<BrowserGuard>,
    pub streams: Arc<WebStreams>,
}

impl WebService {
    /// Answers a browser. Only the owner of the data directory can make a link.
    pub async fn serve(&self, peer: &Peer, request: Request) -> Answer {
        let call = |request| self.receive(Caller::Owner, request);
        site::serve(&self.browsers, peer.address, request, call).await
    }

    async fn receive(&self, caller: Caller, request: Request) -> Result<Answer> {
        let call = Call::of(request.method(), request.uri().path())?;
        let answer =
            self.respond(Received::read(caller, request, body::MAX_BODY_BYTES).await?).await?;
        if call != Call::Stream {
            return Ok(answer);
        }
        // An open page must not hold up a member that stops, whether it leads or passes the stream on.
        let stops = self.context.tasks.token().clone().cancelled_owned();
        Ok(answer.map(|body| Body::from_stream(body.into_data_stream().take_until(stops))))
    }

    /// Answers an authenticated call, or forwards it to the leader.
    ///
    /// # Errors
    /// The refusal that the page should show.
    pub async fn respond(&self, received: Received) -> Result<Answer> {
        let context = &self.context;
        if let Some(leader) = forward::destination(context, &received) {
            return forward::to_leader(context, &leader, received).await;
        }
        let Received { caller, method, target, bytes, .. } = received;
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let query = Query::parse(query);
        let done = match Call::of(&method, path)? {
            Call::Stream => return streams::open(context, &self.streams, caller, query).await,
            Call::Log => return log::open(context, &caller, &query).await,
            Call::Manifest => submit::manifest(context, &caller, &query).await,
            Call::Submit => submit::submit(context, &caller, &query, &bytes).await,
            Call::Action => actions::perform(context, &caller, &query).await,
        };
        if method != http::Method::GET {
            let code = done.as_ref().map_or_else(ApiStatus::code, |_| 200);
            tracing::info!(target: "audit", user = user(&caller), %method, path = target, code);
        }
        Ok(answer::json(200, &done?))
    }
}

impl tonic::server::NamedService for WebService {
    const NAME: &'static str = "web";
}

impl tower_service::Service<Request<tonic::body::Body>> for WebService {
    type Response = Answer;
    type Error = Infallible;
    type Future = BoxFuture<'static, std::result::Result<Answer, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::result::Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<tonic::body::Body>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move {
            let answer = match request.extensions_mut().remove::<Caller>() {
                Some(caller) => service.receive(caller, request.map(Body::new)).await,
                None => Err(ApiStatus::no_such_resource()),
            };
            let mut answer = answer.unwrap_or_else(|status| answer::refusal(&status));
            let members: Vec<String> =
                service.context.driver.members().borrow().values().cloned().collect();
            if let Ok(members) = members.join(",").parse() {
                answer.headers_mut().insert(MEMBERS_HEADER, members);
            }
            Ok(answer)
        })
    }
}
