//! The entry points of the web page, and the routing of its calls.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::extract::Request;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use http::header;
use muster_apimachinery::{ApiStatus, Query};
use muster_apiserver::response::{self, HttpResponse};
use muster_apiserver::{Caller, ReceivedRequest, RestContext, audit, body, forward};
use muster_driver::DriverError;
use muster_trust::{Fingerprint, Peer};

use super::browser::{BrowserGuard, Call};
use super::proxy::MEMBERS_HEADER;
use super::streams::{self, WebStreams};
use super::subject::Result;
use super::{
    actions, artifact, comparison, editor, files, log, notebook, notebook_form, outputs, pipelines,
    points, remote, sign_in, site, submit,
};

/// Returns whether a request is for the page, its files or its calls.
pub fn is_site_request(peer: &Peer, request: &Request) -> bool {
    match request.uri().path() {
        // Over TLS, the clients of the APIs get their errors as JSON.
        "/" if peer.is_tls => {
            let accept = request.headers().get(header::ACCEPT);
            accept
                .and_then(|accept| accept.to_str().ok())
                .is_some_and(|accept| accept.contains("text/html"))
        }
        "/" => true,
        remote::RETURN_PATH => peer.is_tls,
        path => path.starts_with("/assets/") || is_call_path(path),
    }
}

/// Returns whether a path belongs to the page's calls.
pub fn is_call_path(path: &str) -> bool {
    path.starts_with("/web/")
}

/// Serves the web page. It is also a tower service, which serves the page's API calls as plain
/// HTTP/2 on the gRPC listener, behind the same authentication as the gRPC services.
#[derive(Debug, Clone)]
pub struct WebService {
    pub context: RestContext,
    /// Holds the code of runs, and the files of models.
    pub folders: muster_folders::Store,
    pub read_data_set: files::DataSetReader,
    pub browsers: Arc<BrowserGuard>,
    pub streams: Arc<WebStreams>,
    pub notebook_links: Arc<dyn notebook::NotebookLinker>,
    /// The URL at which browsers on other machines reach the page, without a trailing slash.
    pub page_url: String,
    /// The fingerprint of the cluster's authority, which tokens contain.
    pub authority: Fingerprint,
}

impl WebService {
    /// Handles a browser's request. Without TLS the caller is the owner of the data directory,
    /// because nobody else can create a login link.
    pub async fn serve(&self, peer: &Peer, request: Request) -> HttpResponse {
        if peer.is_tls {
            return remote::serve(self, request).await;
        }
        let call = |request| self.receive(Caller::Owner, request);
        let response = site::serve(&self.browsers, peer.address, request, call).await;
        notebook::with_port(response, self.notebook_links.local_port())
    }

    /// Keeps the history of the use of GPUs, CPUs and memory that the pages show.
    ///
    /// # Errors
    /// When the coordinator stops.
    pub async fn record_utilization(self) -> std::result::Result<Infallible, DriverError> {
        self.streams.utilization.record(&self.context).await
    }

    pub(super) async fn receive(&self, caller: Caller, request: Request) -> Result<HttpResponse> {
        audit::caller(&caller);
        let call = Call::from_route(request.method(), request.uri().path())?;
        let response = self
            .respond(ReceivedRequest::read(caller, request, body::MAX_BODY_BYTES).await?)
            .await?;
        if call != Call::Stream {
            return Ok(response);
        }
        // An open page must not delay shutdown, whether this member serves the stream or forwards
        // it.
        let shutdown = self.context.tasks.token().clone().cancelled_owned();
        Ok(response.map(|body| {
            let lines = streams::end_at_error(body).into_data_stream();
            Body::from_stream(lines.take_until(shutdown))
        }))
    }

    /// Handles an authenticated call, or forwards it to the leader.
    ///
    /// # Errors
    /// The error that the page should show.
    pub async fn respond(&self, received: ReceivedRequest) -> Result<HttpResponse> {
        let context = &self.context;
        if let Some(leader) = forward::destination(context, &received) {
            return forward::to_leader(context, &leader, received).await;
        }
        let ReceivedRequest { caller, method, target, bytes, .. } = received;
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        match path {
            sign_in::SIGN_IN_PATH => return sign_in::sign_in(self, &bytes).await,
            sign_in::SIGN_OUT_PATH => return sign_in::sign_out(context, &caller).await,
            _ => {}
        }

        let query = Query::parse(query);
        let result = match Call::from_route(&method, path)? {
            Call::Stream => return streams::open(context, &self.streams, caller, query).await,
            Call::Log => return log::open(context, &caller, &query).await,
            Call::Points => return points::open(context, &caller, &query).await,
            Call::Artifact => return artifact::open(context, &caller, &query).await,
            Call::Download if query.flag("code") => {
                return crate::code::open(context, self.folders.clone(), &caller, &query).await;
            }
            Call::Download => return outputs::open(context, &caller, &query).await,
            Call::File => return files::open(self, &caller, &query).await,
            Call::Files => files::list(self, &caller, &query).await,
            Call::Outputs => outputs::list(context, &caller, &query).await,
            Call::Diff => comparison::of_jobs(context, self.folders.clone(), caller, &query).await,
            Call::Start => pipelines::start(context, &caller, &query, &bytes).await,
            Call::Times => Ok(pipelines::next_times(&query)),
            Call::Draft => editor::open(context, &caller, &query).await,
            Call::Components => editor::components(context, &caller, &query).await,
            Call::Editor => editor::perform(context, &caller, &query, &bytes).await,
            Call::Notebook => notebook_form::create(context, &caller, &query, &bytes).await,
            Call::Open => notebook::link(context, &*self.notebook_links, &caller, &query).await,
            Call::Manifest => submit::manifest(context, &caller, &query).await,
            Call::Submit => submit::submit(context, &caller, &query, &bytes).await,
            Call::Action => actions::perform(context, &caller, &query).await,
        };
        Ok(response::json(200, &result?))
    }
}

impl tonic::server::NamedService for WebService {
    const NAME: &'static str = "web";
}

impl tower_service::Service<Request<tonic::body::Body>> for WebService {
    type Response = HttpResponse;
    type Error = Infallible;
    type Future = BoxFuture<'static, std::result::Result<HttpResponse, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::result::Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<tonic::body::Body>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move {
            let response = match request.extensions_mut().remove::<Caller>() {
                Some(caller) => service.receive(caller, request.map(Body::new)).await,
                None => Err(ApiStatus::no_such_resource()),
            };
            let mut response = response.unwrap_or_else(|status| response::error(&status));
            let members: Vec<String> =
                service.context.driver.members().borrow().values().cloned().collect();
            if let Ok(members) = members.join(",").parse() {
                response.headers_mut().insert(MEMBERS_HEADER, members);
            }
            Ok(response)
        })
    }
}
