//! Serves notebooks at `/notebook/NAMESPACE/NAME/`, to editors of their namespace.
//!
//! A notebook runs anybody's JavaScript, so a browser sees each one under a host name of its own,
//! and its cookie is good for that notebook only.

mod clients;
mod domain;
mod links;
mod page;
mod remote;
mod service;

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use muster_apiserver::audit::{self, Entry};
use muster_apiserver::{Caller, ReceivedRequest, is_own_connection};
use muster_driver::Clock;
use muster_kinds::notebooks::STOPPED_ANNOTATION;
use muster_model::TokenId;
use muster_model::routes::NotebookRoute;
use muster_model::routes::notebook::{ENDPOINT, PATH_PREFIX};
use muster_state::ReadyReplica;
use muster_trust::Peer;
use percent_encoding::percent_decode_str;
use serde_json::json;
use tokio::sync::OnceCell;

pub use self::domain::{InvalidDomain, NotebookDomain};
use self::links::{CODE_LIFETIME, CODE_PARAMETER, Notebook};
pub use self::links::{NotebookLinks, NotebookSite, is_notebook_host};
use crate::address::Address;
use crate::body::Body;
use crate::call::Call;
use crate::gateway::Gateway;
use crate::pool::{Destination, Failure};
use crate::refusal::{Outcome, Refusal};
use crate::request::{GUARD_PATH, withhold_headers};
use crate::revocation;

const SESSION_COOKIE: &str = "muster-notebook";
/// How long a request waits for a server or an agent that is restarting.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// What identifies a user, so that the check can be repeated.
#[derive(Clone)]
pub(crate) enum Credentials {
    Owner,
    Presented {
        peer: Option<Peer>,
        bearer: Option<String>,
    },
    /// A session of the web page, which a notebook's cookie names.
    Session(TokenId),
}

impl Credentials {
    fn caller(&self, gateway: &Gateway) -> Result<Caller, Refusal> {
        let guard = &gateway.api.guard;
        let admitted = match self {
            Self::Owner => Ok(Caller::Owner),
            Self::Presented { peer, bearer } => {
                guard.admit(peer.as_ref(), bearer.as_deref(), GUARD_PATH)
            }
            Self::Session(session) => guard.credential_caller(session),
        };
        admitted.map_err(|status| Refusal::Unauthenticated(status.message().to_owned()))
    }
}

/// The result of identifying the sender of a request.
enum Admission {
    Admitted(Credentials),
    /// The request is a step of signing in, and does not go to the notebook.
    Answered(Response<Body>),
}

/// The connection on which a request for a notebook has arrived.
#[derive(Clone, Copy)]
pub(crate) enum Entrance<'a> {
    Listener {
        peer: &'a Peer,
        /// Whether the client's socket belongs to the coordinator's own user.
        is_own_socket: &'a OnceCell<bool>,
    },
    /// The proxy of a user, which has checked that the browser is that user's.
    Proxy(&'a Credentials),
}

pub(crate) fn is_notebook_path(path: &str) -> bool {
    path.starts_with(PATH_PREFIX)
}

/// Answers a request for a notebook. A browser gets errors as a page.
pub(crate) async fn serve(
    gateway: &Arc<Gateway>,
    entrance: Entrance<'_>,
    call: &mut Call,
) -> Outcome {
    let wants_page = wants_page(&call.headers);
    match handle(gateway, entrance, call).await {
        Err(refusal) if wants_page => Ok(page::refusal(&refusal)),
        outcome => outcome,
    }
}

fn wants_page(headers: &HeaderMap) -> bool {
    text(headers, "accept").contains("text/html")
}

fn text<'h>(headers: &'h HeaderMap, name: &str) -> &'h str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns the host that a request is for, without its port.
fn host_of(headers: &HeaderMap) -> &str {
    text(headers, "host").split(':').next().unwrap_or_default()
}

async fn handle(gateway: &Arc<Gateway>, entrance: Entrance<'_>, call: &mut Call) -> Outcome {
    let target = call.target.clone();
    let (address, rest) = split_path(target.path())?;
    check_site(&call.method, &call.headers)?;
    let prefix = muster_model::routes::notebook::path(address.namespace, address.name);
    let program = clients::admit(gateway, entrance, address, call).await?;
    let admission = match (program, entrance) {
        (Some(credentials), _) => Admission::Admitted(credentials),
        (None, Entrance::Listener { peer, .. })
            if peer.is_tls && !host_of(&call.headers).ends_with(links::LOCAL_SUFFIX) =>
        {
            remote::admit(gateway, address, call)?
        }
        (None, _) => admit_local(gateway, entrance, address, call).await?,
    };
    let credentials = match admission {
        Admission::Admitted(credentials) => credentials,
        Admission::Answered(response) => return Ok(response),
    };

    let caller = credentials.caller(gateway)?;
    links::authorize(&gateway.state(), &caller, address)?;
    // The call no longer has a token in its query.
    let query = call.target.query().map(|query| format!("?{query}")).unwrap_or_default();
    let Some(rest) = rest else { return Ok(redirect(&format!("{prefix}/{query}"))) };
    let route = route_of(gateway, address)?;
    if route.is_stopped && call.method == Method::POST && target.query() == Some(page::START_QUERY)
    {
        start(gateway, caller, address).await?;
        return Ok(redirect(&format!("{prefix}/")));
    }

    let wants_page = wants_page(&call.headers);
    prepare(call, &route, &format!("{rest}{query}"))?;
    if matches!(credentials, Credentials::Session(_)) {
        call.headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
    }
    revocation::guard_request(gateway, &caller, call);
    let Some(mut response) = send(gateway, address, call).await? else {
        let route = route_of(gateway, address)?;
        return if wants_page {
            Ok(page::not_ready(address.name, &prefix, &route))
        } else {
            Err(Refusal::Unavailable(page::status_of(&route).to_owned()))
        };
    };

    let policy = HeaderValue::from_static("frame-ancestors 'self'");
    response.headers_mut().append(header::CONTENT_SECURITY_POLICY, policy);
    revocation::guard_response(gateway, &caller, call, &mut response);

    Ok(response)
}

/// Identifies a browser on loopback, or behind its user's proxy, by its code or cookie.
async fn admit_local(
    gateway: &Gateway,
    entrance: Entrance<'_>,
    address: Address<'_>,
    call: &mut Call,
) -> Result<Admission, Refusal> {
    let Address { namespace, name } = address;
    let refuse = |problem: &str| {
        let command = links::open_command(address);
        Refusal::Unauthenticated(format!("{problem}; run `{command}` for a new link"))
    };
    let not_logged_in = || refuse("you are not logged in to this notebook");

    let credentials = browser_of(entrance).await.ok_or_else(not_logged_in)?;
    let user = credentials.caller(gateway)?.to_string();
    let notebook = Notebook::find(&gateway.state(), address);
    let notebook = notebook.filter(|notebook| notebook.host() == host_of(&call.headers));
    let notebook = notebook.ok_or_else(not_logged_in)?;

    let now = Clock.now();
    let mut cookies = cookies(&call.headers).filter_map(|cookie| value_of(cookie, SESSION_COOKIE));
    let has_session = cookies.any(|cookie| gateway.links.is_session(cookie, &notebook, &user, now));

    if let Some(code) = call.target.query().and_then(|query| query.strip_prefix(CODE_PARAMETER)) {
        let session = gateway.links.redeem(code, CODE_LIFETIME, &notebook, &user, now);
        if session.is_none() && !has_session {
            return Err(refuse("this link was used already, or is too old"));
        }
        let prefix = muster_model::routes::notebook::path(namespace, name);
        return Ok(Admission::Answered(logged_in(&prefix, session)));
    }

    has_session.then_some(Admission::Admitted(credentials)).ok_or_else(not_logged_in)
}

/// Returns the notebook in a path, and what follows the slash after its name.
fn split_path(path: &str) -> Result<(Address<'_>, Option<&str>), Refusal> {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    if decoded.split(['/', '\\']).any(|segment| segment == "..") {
        return Err(Refusal::Malformed("the path contains `..`; write it without".into()));
    }
    let mut parts = path.strip_prefix(PATH_PREFIX).unwrap_or_default().splitn(3, '/');
    match (parts.next(), parts.next(), parts.next()) {
        (Some(namespace), Some(name), rest) if !namespace.is_empty() && !name.is_empty() => {
            Ok((Address { namespace, name }, rest))
        }
        _ => Err(Refusal::Malformed(format!("start the path with {PATH_PREFIX}NAMESPACE/NAME/"))),
    }
}

/// Refuses what other pages make a browser send, except for following a link.
fn check_site(method: &Method, headers: &HeaderMap) -> Result<(), Refusal> {
    let is_own_origin = !headers.contains_key(header::ORIGIN)
        || text(headers, "origin")
            .split_once("://")
            .is_some_and(|(_, host)| host == text(headers, "host"));
    let is_link = *method == Method::GET && text(headers, "sec-fetch-dest") == "document";
    let is_own_site = matches!(text(headers, "sec-fetch-site"), "" | "none" | "same-origin");
    if is_own_origin && (is_own_site || is_link) {
        return Ok(());
    }
    Err(Refusal::Denied(
        "another page sent this request; open the notebook in a tab of its own".into(),
    ))
}

/// Returns the user whose browser is at the other end. Cookies know no ports, so one can leak to
/// another user of the machine, to whom it must be of no use.
async fn browser_of(entrance: Entrance<'_>) -> Option<Credentials> {
    match entrance {
        Entrance::Proxy(credentials) => Some(credentials.clone()),
        Entrance::Listener { peer, is_own_socket } => {
            let from = peer.address;
            let at = peer.at;
            let is_own = is_own_socket.get_or_init(|| is_own_connection(from, at)).await;
            is_own.then_some(Credentials::Owner)
        }
    }
}

fn cookies(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(header::COOKIE).iter();
    lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';')).map(<[u8]>::trim_ascii)
}

/// Returns the value of a cookie if it has this name.
fn value_of<'c>(cookie: &'c [u8], name: &str) -> Option<&'c str> {
    std::str::from_utf8(cookie).ok()?.strip_prefix(name)?.strip_prefix('=')
}

fn is_credential(cookie: &[u8]) -> bool {
    value_of(cookie, SESSION_COOKIE).is_some() || value_of(cookie, remote::COOKIE).is_some()
}

fn redirect(location: &str) -> Response<Body> {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::SEE_OTHER;
    if let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

fn logged_in(prefix: &str, session: Option<String>) -> Response<Body> {
    let mut response = redirect(&format!("{prefix}/"));
    let max_age = links::SESSION_LIFETIME.0 / 1000;
    let cookie = session.map(|session| {
        format!(
            "{SESSION_COOKIE}={session}; Path={prefix}; Max-Age={max_age}; HttpOnly; SameSite=Lax"
        )
    });
    if let Some(Ok(cookie)) = cookie.map(HeaderValue::try_from) {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    response
}

fn route_of(gateway: &Gateway, address: Address<'_>) -> Result<NotebookRoute, Refusal> {
    let state = gateway.state();
    let notebook = Notebook::find(&state, address).ok_or_else(|| links::missing(address))?;
    Ok(state
        .routing(&notebook.key)
        .and_then(|routing| routing.notebook.clone())
        .unwrap_or_default())
}

/// Removes the credentials from a call, and applies the notebook's settings.
fn prepare(call: &mut Call, route: &NotebookRoute, rest: &str) -> Result<(), Refusal> {
    withhold_headers(call);
    let others: Vec<&[u8]> = cookies(&call.headers).filter(|it| !is_credential(it)).collect();
    match HeaderValue::from_bytes(&others.join(&b"; "[..])) {
        Ok(others) if !others.is_empty() => call.headers.insert(header::COOKIE, others),
        _ => call.headers.remove(header::COOKIE),
    };
    for (name, value) in &route.headers {
        if let Ok(name) = HeaderName::try_from(name)
            && let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
            // These would change where the request ends.
            && name != header::CONTENT_LENGTH
            && name != header::TRANSFER_ENCODING
        {
            call.headers.insert(name, value);
        }
    }
    if let Some(base) = &route.rewrite {
        call.target = PathAndQuery::try_from(format!("{}/{rest}", base.trim_end_matches('/')))
            .map_err(|error| {
                Refusal::Malformed(format!("the rewritten path is invalid: {error}"))
            })?;
    }
    Ok(())
}

/// Sends a call to the notebook's server. Returns `None` if the notebook is not ready.
async fn send(
    gateway: &Gateway,
    address: Address<'_>,
    call: &mut Call,
) -> Result<Option<Response<Body>>, Refusal> {
    let started = Instant::now();
    loop {
        let job = route_of(gateway, address)?.job;
        let stop = gateway.dialer.tasks.token();
        let Some(pool) = job.and_then(|job| gateway.table.write().notebook(job, stop)) else {
            return Ok(None);
        };

        let cause = match pool.send(&gateway.dialer, call).await {
            Ok(response) => return Ok(Some(response)),
            Err(Failure::Refused(refusal)) => return Err(refusal),
            Err(Failure::Unsent(cause)) => cause,
            Err(Failure::Lost { cause, has_body: true }) if call.method.is_safe() => cause,
            Err(Failure::Lost { cause, .. }) => {
                return Err(Refusal::Broken(format!(
                    "the notebook's server did not respond: {cause}"
                )));
            }
        };

        if started.elapsed() > RESTART_TIMEOUT {
            let message =
                format!("the notebook's server cannot be reached ({cause}); try again shortly");
            return Err(Refusal::Unavailable(message));
        }

        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns where the requests for a notebook's replica go.
pub(crate) fn destination(replica: ReadyReplica) -> Destination {
    let endpoint = ENDPOINT.to_owned();
    let grpc_endpoint = ENDPOINT.to_owned();
    Destination::Replica { replica, endpoint, grpc_endpoint, is_http2: false }
}

/// Starts a stopped notebook in the caller's name.
async fn start(gateway: &Gateway, caller: Caller, address: Address<'_>) -> Result<(), Refusal> {
    let Address { namespace, name } = address;
    let target = format!("/apis/kubeflow.org/v1/namespaces/{namespace}/notebooks/{name}");
    let entry = Entry::http(gateway.api.guard.audit_log(), &Method::PATCH, &target, None);
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/merge-patch+json"));

    let bytes =
        json!({"metadata": {"annotations": {STOPPED_ANNOTATION: null}}}).to_string().into_bytes();
    let request = ReceivedRequest {
        caller,
        method: Method::PATCH,
        target,
        headers,
        bytes,
        is_forwarded: false,
    };

    let patch = async move {
        audit::caller(&request.caller);
        let response = muster_apiserver::respond(&gateway.api, request).await;
        let status =
            response.map_or_else(|status| status.code(), |response| response.status().as_u16());
        audit::conclude_http(status);
        status
    };

    let status = entry.record(Box::pin(patch)).await;
    if status != StatusCode::OK.as_u16() {
        return Err(Refusal::Unavailable(format!(
            "the notebook was not started (status {status}); `muster notebook start -n {namespace} \
             {name}` says why"
        )));
    }

    // Otherwise the next page would offer to start it again.
    let started = Instant::now();
    while route_of(gateway, address)?.is_stopped && started.elapsed() < RESTART_TIMEOUT {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_within_its_notebook() {
        let address = Address { namespace: "team", name: "lab" };
        assert_eq!(split_path("/notebook/team/lab"), Ok((address, None)));
        assert_eq!(split_path("/notebook/team/lab/a/b..c"), Ok((address, Some("a/b..c"))));
        for path in ["/notebook/team/", "/notebook/team/lab/../x", "/notebook/team/lab/%2e%2E%2fx"]
        {
            assert!(split_path(path).is_err(), "{path}");
        }
    }

    #[test]
    fn other_pages_can_only_link_to_a_notebook() {
        let is_accepted = |method, pairs: &[(&'static str, &'static str)]| {
            let pairs = pairs.iter().chain(&[("host", "a.localhost:1")]);
            let headers = pairs.map(|(name, value)| {
                (HeaderName::from_static(name), HeaderValue::from_static(value))
            });
            check_site(&method, &headers.collect()).is_ok()
        };
        let link = [("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "document")];
        assert!(is_accepted(Method::GET, &link));
        assert!(is_accepted(Method::POST, &[("origin", "http://a.localhost:1")]));
        assert!(!is_accepted(Method::POST, &link));
        assert!(!is_accepted(Method::GET, &[("sec-fetch-site", "same-site")]));
        for origin in ["http://b.localhost:1", "http://a.localhost:2", "null"] {
            assert!(!is_accepted(Method::GET, &[("origin", origin)]), "{origin}");
        }
    }
}
