//! Decides which of the HTTP APIs answers a request: the web page, Kubeflow Pipelines, or the
//! Kubernetes-style API.

use axum::extract::Request;
use muster_apimachinery::{ApiStatus, StatusReason};
use muster_apiserver::audit::{self, Entry};
use muster_apiserver::response::{self, HttpResponse, forbid_buffering};
use muster_apiserver::{ReceivedRequest, RestContext};
use muster_trust::Peer;
use muster_web::WebService;

use crate::sign_in::{SignInApi, is_callback};

/// The root of the API of Kubeflow's Model Registry.
const MODEL_REGISTRY_ROOT: &str = "/api/model_registry/";

/// The APIs that share the HTTP port.
#[derive(Debug, Clone)]
pub(crate) struct HttpApis {
    pub(crate) context: RestContext,
    pub(crate) web: WebService,
    pub(crate) sign_in: SignInApi,
}

impl HttpApis {
    /// Answers a client.
    pub(crate) async fn serve(&self, peer: &Peer, request: Request) -> HttpResponse {
        let log = self.context.guard.audit_log();
        let source = Some(peer.address.ip());
        let entry = Entry::http(log, request.method(), request.uri().path(), source);
        let response = entry.record(async move {
            let mut response = Box::pin(self.route(peer, request)).await;
            forbid_buffering(&mut response);
            audit::conclude_http(response.status().as_u16());
            response
        });
        response.await
    }

    async fn route(&self, peer: &Peer, request: Request) -> HttpResponse {
        let path = request.uri().path();
        let target = request.uri().path_and_query().map_or(path, |target| target.as_str());
        if peer.is_tls && is_callback(target) {
            self.sign_in.serve(request).await
        } else if muster_web::is_site_request(peer, &request) {
            self.web.serve(peer, request).await
        } else if muster_kfp_api::is_api_path(path) {
            muster_kfp_api::serve(&self.context, peer, request).await
        } else if path.starts_with(MODEL_REGISTRY_ROOT) {
            let message = format!(
                "{path} belongs to Kubeflow's Model Registry, which Muster does not serve; keep \
                 the versions of a model with `muster model`"
            );
            response::error(&ApiStatus::new(StatusReason::NotFound, message))
        } else {
            muster_apiserver::serve(&self.context, peer, request).await
        }
    }

    /// Answers a request that another member has authenticated and forwarded.
    pub(crate) async fn respond(
        &self,
        received: ReceivedRequest,
    ) -> Result<HttpResponse, ApiStatus> {
        if is_callback(&received.target) {
            Ok(self.sign_in.respond(&received).await)
        } else if muster_web::is_call_path(received.path()) {
            self.web.respond(received).await
        } else if muster_kfp_api::is_api_path(received.path()) {
            muster_kfp_api::respond(&self.context, received).await
        } else {
            muster_apiserver::respond(&self.context, received).await
        }
    }
}
