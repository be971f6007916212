//! Authenticates HTTP requests.

use axum::extract::Request;
use axum::http::{HeaderMap, header};
use muster_apimachinery::{ApiStatus, StatusReason};
use muster_model::AccessRole;
use muster_trust::Peer;

use super::access;
use super::context::RestContext;
use crate::access::Caller;
use crate::audit;

/// The service path under which the guard authorizes this API.
pub(super) const GUARD_PATH: &str = "/kubernetes/api";

/// Identifies the caller by a client certificate or a bearer token, and applies impersonation.
///
/// # Errors
/// When the connection is not encrypted, the credentials are invalid, or the caller may not
/// impersonate.
pub fn authenticate(
    context: &RestContext,
    peer: &Peer,
    request: &Request,
) -> Result<Caller, ApiStatus> {
    if !peer.is_tls {
        return Err(ApiStatus::new(
            StatusReason::Forbidden,
            "this address does not accept credentials without TLS: use https://, as in the \
             configuration that `muster kubeconfig` prints",
        ));
    }
    let bearer = request.headers().get(header::AUTHORIZATION);
    let bearer = bearer.and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let caller = context.guard.admit(Some(peer), bearer, GUARD_PATH).map_err(|status| {
        let reason = match status.code() {
            tonic::Code::PermissionDenied => StatusReason::Forbidden,
            _ => StatusReason::Unauthorized,
        };
        ApiStatus::new(reason, status.message())
    })?;
    impersonate(context, caller, request.headers())
}

/// Applies the impersonation headers (`kubectl --as`), which only cluster admins may use.
fn impersonate(
    context: &RestContext,
    caller: Caller,
    headers: &HeaderMap,
) -> Result<Caller, ApiStatus> {
    let mut header_names = headers.keys().filter(|name| name.as_str().starts_with("impersonate-"));
    let Some(user) = headers.get("impersonate-user") else {
        return match header_names.next() {
            None => Ok(caller),
            Some(name) => Err(ApiStatus::bad_request(format!("{name} needs Impersonate-User"))),
        };
    };

    let supported = ["impersonate-user", "impersonate-group"];
    if let Some(other) = header_names.find(|name| !supported.contains(&name.as_str())) {
        let message = format!("{other}: only users and groups can be impersonated");
        return Err(ApiStatus::bad_request(message));
    }

    let user = std::str::from_utf8(user.as_bytes()).ok().filter(|user| !user.is_empty());
    let user = user.ok_or_else(|| ApiStatus::bad_request("Impersonate-User must name a user"))?;
    if caller.require(AccessRole::Admin, None, "act as another").is_err() {
        let message = format!(
            "users {user:?} is forbidden: User {:?} cannot impersonate resource \"users\" in API \
             group \"\" at the cluster scope",
            access::user(&caller)
        );
        return Err(ApiStatus::new(StatusReason::Forbidden, message));
    }

    let groups = headers.get_all("impersonate-group").into_iter();
    let groups: Vec<String> =
        groups.map(|group| String::from_utf8_lossy(group.as_bytes()).into()).collect();
    let impersonated = context.guard.user_by_name(user, &groups);
    audit::impersonated(&impersonated);
    Ok(impersonated)
}
