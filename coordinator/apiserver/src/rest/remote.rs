//! `pods/exec`, `pods/attach` and `pods/portforward`, which connect a client's WebSocket to a
//! process or port in a replica.
//!
//! All checks run before the protocol upgrade, so that clients can show the reason for a failure.

mod attach;
mod channels;
mod exec;
mod forward;
mod request;
mod spdy;

use axum::RequestExt as _;
use axum::extract::Request;
use axum::extract::ws::WebSocketUpgrade;
use axum::http::{HeaderMap, Method, header};
use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_trust::Peer;

use self::request::ConnectRequest;
use super::access::require;
use super::authentication::authenticate;
use super::context::RestContext;
use super::read::bad_request;
use super::response::HttpResponse;
use super::route;
use crate::access::AccessRequest;
use crate::audit;

pub use self::exec::serve_forwarded_exec;

/// The pod subresources that open a connection.
const CONNECT_SUBRESOURCES: [&str; 3] = ["exec", "attach", "portforward"];

/// Returns whether a request is a protocol upgrade for such a subresource.
pub(super) fn is_remote(path: &str, headers: &HeaderMap) -> bool {
    let subresource = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    CONNECT_SUBRESOURCES.contains(&subresource)
        && path.contains("/pods/")
        && headers.contains_key(header::UPGRADE)
}

/// Authorizes an upgrade request and passes it to the handler of its subresource.
pub(super) async fn serve(
    context: &RestContext,
    peer: &Peer,
    mut request: Request,
) -> Result<HttpResponse, ApiStatus> {
    audit::set_change(true);
    let caller = authenticate(context, peer, &request)?;
    let path = request.uri().path().trim_end_matches('/').to_owned();
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    let ["api", version, rest @ ..] = &segments[..] else {
        return Err(ApiStatus::no_such_resource());
    };

    let target = route::target("", version, rest)?;
    let query = Query::parse(request.uri().query().unwrap_or_default());
    // The arguments may be secret.
    audit::detail(query.all("command").next().unwrap_or_default());
    let access_request = AccessRequest {
        name: &target.name,
        subresource: &target.subresource,
        ..AccessRequest::new("create", target.resource, target.namespace.as_ref())
    };
    require(&caller, access_request)?;

    if request.method() != Method::GET {
        // Clients fall back to SPDY when a WebSocket is rejected, and show the error from this
        // attempt.
        if super::forward::leader(context).is_none() {
            let location = exec::locate_pod(context, &caller, &exec::target_of(&target)).await?;
            if target.subresource == "exec" {
                exec::require_account(context, &caller, &location)?;
            }
        }
        return Err(ApiStatus::new(
            StatusReason::BadRequest,
            "programs in pods are reached over WebSockets only; kubectl has them since 1.30",
        ));
    }

    let upgrade = request.extract_parts::<WebSocketUpgrade>().await.map_err(bad_request)?;
    let connect_request = ConnectRequest { caller, target, query };
    match &*connect_request.target.subresource {
        "exec" => exec::serve(context, connect_request, upgrade).await,
        "portforward" => forward::serve(context, connect_request, upgrade).await,
        _ => attach::serve(context, connect_request, upgrade).await,
    }
}
