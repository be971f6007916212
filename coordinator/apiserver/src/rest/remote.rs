//! `pods/exec`, `pods/attach` and `pods/portforward`: a WebSocket on the client's side, a program or a port in a replica on
//! the other.
//!
//! Everything that can be refused is refused before the connection changes its protocol, so that clients see why.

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
use super::access::{self, require};
use super::answer::Answer;
use super::authentication::authenticate;
use super::context::RestContext;
use super::read::bad;
use super::route;
use crate::access::Wish;

pub use self::exec::forwarded_program;

/// The parts of a pod that are talked with.
const PARTS: [&str; 3] = ["exec", "attach", "portforward"];

/// Whether a request wants another protocol than HTTP.
pub(super) fn is_remote(path: &str, headers: &HeaderMap) -> bool {
    let part = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    PARTS.contains(&part) && path.contains("/pods/") && headers.contains_key(header::UPGRADE)
}

/// Answers such a request.
pub(super) async fn serve(
    context: &RestContext,
    peer: &Peer,
    mut request: Request,
) -> Result<Answer, ApiStatus> {
    let caller = authenticate(context, peer, &request)?;
    let path = request.uri().path().trim_end_matches('/').to_owned();
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    let ["api", version, rest @ ..] = &segments[..] else {
        return Err(ApiStatus::no_such_resource());
    };
    let target = route::target("", version, rest)?;
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let wish = Wish {
        resource: target.resource,
        name: &target.name,
        part: &target.part,
        verb: "create",
        namespace: target.namespace.as_ref(),
    };
    require(&caller, wish)?;
    tracing::info!(
        target: "audit",
        user = access::user(&caller),
        method = %request.method(),
        resource = target.info().qualified(),
        namespace = target.namespace_text(),
        name = target.name,
        part = target.part,
    );
    if request.method() != Method::GET {
        // Clients try SPDY when a WebSocket is refused, and show what is said here.
        if super::forward::leader(context).is_none() {
            exec::place(context, &caller, &exec::target_of(&target)).await?;
        }
        return Err(ApiStatus::new(
            StatusReason::BadRequest,
            "programs in pods are reached over WebSockets only; kubectl has them since 1.30",
        ));
    }
    let upgrade = request.extract_parts::<WebSocketUpgrade>().await.map_err(bad)?;
    let wanted = ConnectRequest { caller, target, query };
    match &*wanted.target.part {
        "exec" => exec::serve(context, wanted, upgrade).await,
        "portforward" => forward::serve(context, wanted, upgrade).await,
        _ => attach::serve(context, wanted, upgrade).await,
    }
}
