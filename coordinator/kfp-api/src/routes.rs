//! Authentication, routing and the error format.

use http::HeaderMap;
use muster_apimachinery::{ApiStatus, StatusReason};
use muster_apiserver::response::{self, HttpResponse};
use muster_apiserver::{
    Caller, ReceivedRequest, RestContext, audit, authenticate, check_headers, check_program,
    forward, with_middleware,
};
use muster_trust::Peer;
use serde_json::json;

use super::request::{ROOT, Request, Result};
use super::{artifacts, experiments, recurring, runs, uploads};

/// The largest request body, as in Kubeflow Pipelines.
const MAX_UPLOAD_BYTES: usize = 32 << 20;

/// Returns whether a path belongs to this API.
pub fn is_api_path(path: &str) -> bool {
    path.strip_prefix(ROOT).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Authenticates and handles a client's request.
pub async fn serve(
    context: &RestContext,
    peer: &Peer,
    request: axum::extract::Request,
) -> HttpResponse {
    let path = request.uri().path().to_owned();
    let response = with_middleware(request, |request| async move {
        let caller = if peer.is_tls {
            authenticate(context, peer, &request)?
        } else {
            local_owner(peer, request.headers())?
        };
        audit::caller(&caller);
        respond(context, ReceivedRequest::read(caller, request, MAX_UPLOAD_BYTES).await?).await
    });
    response.await.unwrap_or_else(|status| error_response(&status, &path))
}

/// Accepts a program of the coordinator's own user without TLS or a token, which is how
/// `kfp.Client` connects by default.
fn local_owner(peer: &Peer, headers: &HeaderMap) -> Result<Caller> {
    let check = check_headers(headers).and_then(|()| check_program(peer.address, peer.at));
    check.map(|()| Caller::Owner).map_err(|reason| {
        let message = format!(
            "without TLS, only programs of the coordinator's own user on this machine are served, \
             and this request {reason}; use https:// and a token"
        );
        ApiStatus::new(StatusReason::Forbidden, message)
    })
}

/// Handles an authenticated request, or forwards it to the leader.
///
/// # Errors
/// When the leader cannot be reached. Other errors are returned as responses in this API's format.
pub async fn respond(context: &RestContext, received: ReceivedRequest) -> Result<HttpResponse> {
    if let Some(leader) = forward::destination(context, &received) {
        return forward::to_leader(context, &leader, received).await;
    }
    let path = received.path().to_owned();
    let response = handle(context, received).await;
    Ok(response
        .map_or_else(|status| error_response(&status, &path), |value| response::json(200, &value)))
}

/// Builds an error response in the format of Kubeflow Pipelines.
fn error_response(status: &ApiStatus, target: &str) -> HttpResponse {
    let (http, code) = codes(status);
    let message = &status.message;
    let mut body = json!({"error": message, "code": code, "message": message, "details": []});
    if target.starts_with("/apis/v2beta1/pipelines/upload") {
        body["error_message"] = message.as_str().into();
        body["error_details"] = message.as_str().into();
    }
    response::json(http, &body)
}

/// Returns the HTTP and gRPC status codes for an error.
fn codes(status: &ApiStatus) -> (u16, u8) {
    match status.code() {
        401 => (401, 16),
        403 => (403, 7),
        404 => (404, 5),
        409 if status.reason == StatusReason::AlreadyExists => (409, 6),
        409 => (409, 10),
        429 => (429, 8),
        500 => (500, 13),
        503 => (503, 14),
        504 => (504, 4),
        // Upstream reports all other client errors as `InvalidArgument`.
        _ => (400, 3),
    }
}

async fn handle(context: &RestContext, received: ReceivedRequest) -> Result {
    let request = Request::read(context, received)?;
    let parts: Vec<&str> = request.path.iter().map(String::as_str).collect();
    let verb = &*request.verb;
    match (request.method.as_str(), &parts[..], verb) {
        ("GET", ["healthz"], "") => Ok(
            json!({"commit_sha": "", "tag_name": env!("CARGO_PKG_VERSION"), "multi_user": false}),
        ),
        ("GET", ["experiments"], "") => experiments::list(&request).await,
        ("POST", ["experiments"], "") => experiments::create(&request).await,
        ("GET", ["experiments", id], "") => experiments::get(&request, id).await,
        ("DELETE", ["experiments", id], "") => experiments::delete(&request, id).await,
        ("POST", ["experiments", id], "archive") => experiments::archive(&request, id, true).await,
        ("POST", ["experiments", id], "unarchive") => {
            experiments::archive(&request, id, false).await
        }
        ("GET", ["runs"], "") => runs::list(&request).await,
        ("POST", ["runs"], "") => runs::create(&request).await,
        ("GET", ["runs", id], "") => runs::get(&request, id).await,
        ("DELETE", ["runs", id], "") => runs::delete(&request, id).await,
        ("POST", ["runs", id], verb @ ("archive" | "unarchive" | "terminate" | "retry")) => {
            runs::change(&request, id, verb).await
        }
        ("POST", ["pipelines", "upload"], "") => uploads::upload(&request).await,
        ("POST", ["pipelines", "upload_version"], "") => uploads::upload_version(&request).await,
        ("GET", ["pipelines", "names", name], "") => uploads::get_by_name(&request, name).await,
        ("GET", ["pipelines"], "") => uploads::list(&request).await,
        ("POST", ["pipelines"], "") => uploads::create(&request).await,
        ("GET", ["pipelines", id], "") => uploads::get(&request, id).await,
        ("DELETE", ["pipelines", id], "") => uploads::delete(&request, id).await,
        ("GET", ["pipelines", id, "versions"], "") => uploads::versions(&request, id).await,
        ("POST", ["pipelines", id, "versions"], "") => uploads::create_version(&request, id).await,
        ("GET", ["pipelines", id, "versions", version], "") => {
            uploads::version(&request, id, version).await
        }
        ("PATCH", ["pipelines", id, "versions", version], "") => {
            uploads::update_version(&request, id, version).await
        }
        ("DELETE", ["pipelines", _, "versions", version], "") => {
            uploads::delete_version(&request, version).await
        }
        ("GET", ["artifacts"], "") => artifacts::list(&request).await,
        ("GET", ["artifacts", id], "") => artifacts::get(&request, id).await,
        ("GET", ["artifact_tasks"], "") => artifacts::links(&request).await,
        ("GET", ["recurringruns"], "") => recurring::list(&request).await,
        ("POST", ["recurringruns"], "") => recurring::create(&request).await,
        ("GET", ["recurringruns", id], "") => recurring::get(&request, id).await,
        ("DELETE", ["recurringruns", id], "") => recurring::delete(&request, id).await,
        ("POST", ["recurringruns", id], "enable") => recurring::enable(&request, id, true).await,
        ("POST", ["recurringruns", id], "disable") => recurring::enable(&request, id, false).await,
        (method, ..) => {
            let path = parts.join("/");
            let message =
                format!("there is no {method} {ROOT}/{path}; see docs/reference/pipelines.md");
            Err(ApiStatus::new(StatusReason::NotFound, message))
        }
    }
}
