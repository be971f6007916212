//! Turns a request into a call: identifies its sender, finds its route, and cleans its headers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use muster_apiserver::response::forbid_buffering;
use muster_apiserver::{Caller, UntrustedOrigin, check_headers, check_program};
use muster_model::{AccessRole, Namespace};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_trust::Peer;
use percent_encoding::percent_decode_str;
use serde_json::json;
use tokio::sync::OnceCell;

use crate::address::{self, Address, SERVICE_HEADER};
use crate::backend::healthy;
use crate::body::{Body, MAX_BODY_BYTES};
use crate::call::{Call, Lineage, Purpose, remove_hop_headers};
use crate::connection::Client;
use crate::gateway::Gateway;
use crate::notebook::{self, Entrance, is_notebook_path};
use crate::pool::Draining;
use crate::refusal::{Outcome, Refusal, json_response};
use crate::{grpc, relay, revocation};

const UPGRADE_TASK: TaskKind =
    TaskKind { name: "gateway-upgrade", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const DISCARD_TASK: TaskKind =
    TaskKind { name: "gateway-discard", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// The service path under which the guard admits users.
pub(crate) const GUARD_PATH: &str = "/gateway/request";
/// The gateway's own health check, which needs no token.
const HEALTH_PATH: &str = "/serving/healthz";
/// How long the body of a refused request is read, so that its sender gets to read the response.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);
/// Domains in which nobody can register a name, and so make a browser call this machine by it.
const RESERVED_DOMAINS: [&str; 3] = [".localhost", ".example.com", ".svc.cluster.local"];
/// What the users of OpenAI's clients, which insist on a key, write when there is none.
const PLACEHOLDER_TOKENS: [&str; 2] = ["Bearer EMPTY", "Bearer none"];
/// Credentials, and headers that only the gateway may set.
const WITHHELD_HEADERS: [&str; 6] = [
    "authorization",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    SERVICE_HEADER,
    relay::BACKEND_HEADER,
    relay::EVENT_HEADER,
];

/// Answers a request.
pub(crate) fn handle(
    gateway: Arc<Gateway>,
    client: Arc<Client>,
    mut request: Request<Incoming>,
) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
    Box::pin(async move {
        let upgrade = is_websocket(&request).then(|| hyper::upgrade::on(&mut request));
        let expects_continue = request.headers().contains_key(header::EXPECT);
        let mut call = call_of(request);
        let outcome = match &*client {
            Client::External { peer, is_own_socket, .. }
                if is_notebook_path(call.target.path()) =>
            {
                let entrance = Entrance::Listener { peer, is_own_socket };
                Box::pin(notebook::serve(&gateway, entrance, &mut call)).await
            }
            Client::Browser(credentials) => {
                Box::pin(notebook::serve(&gateway, Entrance::Proxy(credentials), &mut call)).await
            }
            Client::External { peer, is_local, .. } => {
                serve_external(&gateway, peer, is_local, &mut call).await
            }
            Client::Notebook(peer) => {
                let is_local = OnceCell::new();
                Box::pin(serve_external(&gateway, peer, &is_local, &mut call)).await
            }
            Client::Replica { namespace, route } => {
                let address = Address { namespace: namespace.as_str(), name: route };
                withhold_headers(&mut call);
                Box::pin(serve(&gateway, address, &mut call)).await
            }
            Client::Member => Box::pin(relay::receive(&gateway, &mut call)).await,
        };

        Ok(match (outcome, upgrade) {
            (Ok(response), upgrade) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
                switch_protocols(&gateway, upgrade, response)
            }
            (Ok(mut response), _) => {
                forbid_buffering(&mut response);
                response
            }
            (Err(refusal), _) => {
                if !expects_continue {
                    discard(&gateway, call.body);
                }
                refusal.to_response(call.is_grpc)
            }
        })
    })
}

/// Other upgrades are ignored: after one to h2c, the gateway would no longer see the requests.
fn is_websocket(request: &Request<Incoming>) -> bool {
    let protocol = request.headers().get(header::UPGRADE);
    request.version() == Version::HTTP_11
        && protocol.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

fn call_of(request: Request<Incoming>) -> Call {
    let is_websocket = is_websocket(&request);
    let (parts, body) = request.into_parts();
    let mut headers = parts.headers;
    remove_hop_headers(&mut headers);
    if is_websocket {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    }
    if let Some(Ok(host)) = parts.uri.authority().map(|host| HeaderValue::from_str(host.as_str())) {
        headers.insert(header::HOST, host);
    }
    let target = parts.uri.path_and_query().cloned();
    let target = target.unwrap_or_else(|| PathAndQuery::from_static("/"));
    let is_grpc = parts.version == Version::HTTP_2 && grpc::is_grpc(&headers);
    let purpose = Purpose::of(&parts.method, target.path(), is_grpc);
    // gRPC streams and uploads to notebooks have no limit. A declared length is checked in advance.
    let body = if is_grpc || is_notebook_path(target.path()) || body.size_hint().exact().is_some() {
        Body::streaming(body)
    } else {
        Body::streaming(Limited::new(body, MAX_BODY_BYTES))
    };
    let lineage = Lineage::default();
    Call { method: parts.method, target, headers, body, is_grpc, purpose, lineage, was_lost: false }
}

pub(crate) fn withhold_headers(call: &mut Call) {
    for name in WITHHELD_HEADERS {
        call.headers.remove(name);
    }
}

async fn serve_external(
    gateway: &Arc<Gateway>,
    peer: &Peer,
    is_local: &OnceCell<Result<(), UntrustedOrigin>>,
    call: &mut Call,
) -> Outcome {
    if call.target.path() == HEALTH_PATH {
        return Ok(healthy(call));
    }

    let caller = authenticate(gateway, peer, is_local, call).await?;
    let Some(Destination { namespace, name, prefix }) = resolve(gateway, &caller, call).await?
    else {
        return describe_gateway(call);
    };

    let role = required_role(call);
    let is_allowed =
        Namespace::new(&*namespace).is_ok_and(|held| caller.has_role(role, Some(&held)));
    if !is_allowed && !caller.has_role(role, None) {
        return Err(Refusal::Forbidden { role, namespace });
    }

    withhold_headers(call);
    let scheme = if peer.is_tls { "https" } else { "http" };
    call.headers.insert("x-forwarded-proto", HeaderValue::from_static(scheme));
    if let Ok(address) = HeaderValue::try_from(peer.address.ip().to_string()) {
        call.headers.append("x-forwarded-for", address);
    }
    if let Some(prefix) = prefix.clone() {
        call.headers.insert("x-forwarded-prefix", prefix);
    }

    let host = call.headers.get(header::HOST).cloned();
    revocation::guard_request(gateway, &caller, call);
    let mut response = serve(gateway, Address { namespace: &namespace, name: &name }, call).await?;
    revocation::guard_response(gateway, &caller, call, &mut response);
    if let Some(prefix) = prefix {
        restore_prefix(&mut response, &prefix, host.as_ref());
    }

    Ok(response)
}

/// Handles a call that is allowed to use a route.
async fn serve(gateway: &Arc<Gateway>, address: Address<'_>, call: &mut Call) -> Outcome {
    if call.method == Method::CONNECT {
        return Err(Refusal::Malformed("the gateway does not support CONNECT".into()));
    }
    if call.body.size_hint().lower() > MAX_BODY_BYTES as u64 {
        return Err(Refusal::TooLarge(MAX_BODY_BYTES));
    }
    // A body in memory can be sent again, and holds no replica while a slow client uploads it.
    if call.is_repeatable() || call.body.size_hint().exact().is_some() {
        call.body.fill(&gateway.budget).await?;
    }
    // `curl -d` declares a form, which servers on the kserve SDK then fail to read as JSON.
    if call.purpose == Purpose::Inference
        && call.body.head().trim_ascii_start().starts_with(b"{")
        && let Some(content_type) = call.headers.get_mut(header::CONTENT_TYPE)
        && *content_type == "application/x-www-form-urlencoded"
    {
        *content_type = HeaderValue::from_static("application/json");
    }
    gateway.call(address, call).await
}

/// Returns a request's token.
pub(crate) fn bearer_of(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

async fn authenticate(
    gateway: &Gateway,
    peer: &Peer,
    is_local: &OnceCell<Result<(), UntrustedOrigin>>,
    call: &Call,
) -> Result<Caller, Refusal> {
    let has_token = call.headers.get(header::AUTHORIZATION).is_some_and(|value| {
        !PLACEHOLDER_TOKENS
            .iter()
            .any(|none| value.as_bytes().eq_ignore_ascii_case(none.as_bytes()))
    });

    if has_token || peer.subject.is_some() {
        let admitted = gateway.api.guard.admit(Some(peer), bearer_of(&call.headers), GUARD_PATH);
        return admitted.map_err(|status| {
            Refusal::Unauthenticated(format!(
                "the credentials are not accepted; send a token of this cluster as \
                 `Authorization: Bearer TOKEN` ({})",
                status.message()
            ))
        });
    }

    let refusal = |reason: &str| {
        Refusal::Unauthenticated(format!(
            "send a token as `Authorization: Bearer TOKEN`; `muster token create --user NAME` \
             makes one. Only programs of the coordinator's own user need none, and this request \
             {reason}"
        ))
    };
    if peer.is_tls {
        return Err(refusal("uses TLS"));
    }

    match check_headers(&call.headers) {
        Ok(()) => {}
        // A browser would have added `Origin` to a POST.
        Err(UntrustedOrigin::OtherHost(host))
            if call.method == Method::POST || is_reserved(&host) => {}
        Err(origin) => return Err(refusal(&origin.to_string())),
    }

    let from = peer.address;
    let at = peer.at;
    let check = is_local.get_or_init(|| async move {
        let checked = tokio::task::spawn_blocking(move || check_program(from, at)).await;
        checked.unwrap_or_else(|error| Err(UntrustedOrigin::Lookup(error.into())))
    });
    check.await.as_ref().map(|()| Caller::Owner).map_err(|origin| refusal(&origin.to_string()))
}

fn is_reserved(host: &str) -> bool {
    let name = host.split(':').next().unwrap_or_default();
    RESERVED_DOMAINS.iter().any(|domain| name.ends_with(domain))
}

/// Loading and unloading models changes a service for everybody.
fn required_role(call: &Call) -> AccessRole {
    let path = percent_decode_str(call.target.path()).decode_utf8_lossy();
    let is_change = path.contains("/repository/") && !path.ends_with("/index")
        || path.contains("/RepositoryModel");
    if is_change { AccessRole::Editor } else { AccessRole::Viewer }
}

/// The route that a request names.
struct Destination {
    namespace: String,
    name: String,
    /// What was removed from the start of the path.
    prefix: Option<HeaderValue>,
}

impl From<Address<'_>> for Destination {
    fn from(Address { namespace, name }: Address<'_>) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned(), prefix: None }
    }
}

/// Finds the route by path, header, host or model, in that order, and removes a prefix from the
/// path.
async fn resolve(
    gateway: &Gateway,
    caller: &Caller,
    call: &mut Call,
) -> Result<Option<Destination>, Refusal> {
    if let Some(found) = address::in_path(call.target.as_str()) {
        let prefix = HeaderValue::from_bytes(found.prefix.as_bytes()).ok();
        let destination = Destination { prefix, ..found.address.into() };
        call.target = PathAndQuery::try_from(found.rest)
            .map_err(|error| Refusal::Malformed(format!("the path is invalid: {error}")))?;
        call.purpose = Purpose::of(&call.method, call.target.path(), call.is_grpc);
        return Ok(Some(destination));
    }

    let text = |name: &str| call.headers.get(name).and_then(|value| value.to_str().ok());
    if let Some(value) = text(SERVICE_HEADER) {
        return Ok(Some(address::in_header(value).into()));
    }

    let host = text("host").unwrap_or_default().to_ascii_lowercase();
    // Of several readings of a host, one that the caller may use comes first.
    let named = address::in_host(&host).filter(|address| gateway.find(*address).is_ok());
    if let Some(address) = named.min_by_key(|address| !caller.views(address.namespace)) {
        return Ok(Some(address.into()));
    }

    let method = call.target.path().strip_prefix(grpc::INFERENCE_SERVICE);
    let model = if call.is_grpc && method.is_some_and(|method| method.starts_with("Model")) {
        call.body.read_ahead(&gateway.budget, grpc::has_model_name).await?;
        grpc::model_name(call.body.head())
    } else {
        address::model_in_path(call.target.path())
    };

    let Some(name) = model else { return Ok(None) };
    let table = gateway.table.read();
    let mut visible = table.namespaces_with(name).into_iter().filter(|found| caller.views(found));
    match (visible.next(), visible.next()) {
        (Some(namespace), None) => Ok(Some(Address { namespace, name }.into())),
        (Some(_), Some(_)) => Err(Refusal::Ambiguous(name.to_owned())),
        (None, _) => Err(Refusal::NoModel(name.to_owned())),
    }
}

/// Answers the calls with which clients check a server before they name a model.
fn describe_gateway(call: &Call) -> Outcome {
    let path = call.target.path();
    match path.strip_prefix(grpc::INFERENCE_SERVICE).unwrap_or(path) {
        "ServerLive" | "ServerReady" | "/v2/health/live" | "/v2/health/ready" => Ok(healthy(call)),
        "ServerMetadata" => Ok(grpc::reply(&grpc::named_message("muster"))),
        "/v2" => {
            let version = env!("CARGO_PKG_VERSION");
            let metadata = json!({"name": "muster", "version": version, "extensions": []});
            Ok(json_response(StatusCode::OK, metadata.to_string()))
        }
        _ => Err(Refusal::NoAddress),
    }
}

/// Keeps a redirect within the service, whose server does not know the prefix of its paths.
fn restore_prefix(response: &mut Response<Body>, prefix: &HeaderValue, host: Option<&HeaderValue>) {
    let Some(location) = response.headers_mut().get_mut(header::LOCATION) else { return };
    let origin = [&b"http://"[..], host.map_or(&[][..], HeaderValue::as_bytes)].concat();
    let path = location.as_bytes().strip_prefix(&*origin).unwrap_or(location.as_bytes());
    if path.starts_with(b"/")
        && !path.starts_with(b"//")
        && !path.starts_with(prefix.as_bytes())
        && let Ok(restored) = HeaderValue::from_bytes(&[prefix.as_bytes(), path].concat())
    {
        *location = restored;
    }
}

/// Connects the client with the replica until either leaves or the replica is to stop.
fn switch_protocols(
    gateway: &Gateway,
    client: Option<OnUpgrade>,
    mut response: Response<Body>,
) -> Response<Body> {
    let draining = response.extensions_mut().remove::<Draining>();
    let Some((client, Draining(draining))) = client.zip(draining) else {
        return Refusal::Broken("the replica switched protocols unasked".into()).to_response(false);
    };
    let replica = hyper::upgrade::on(&mut response);
    let observers = std::mem::take(response.body_mut());
    gateway.dialer.tasks.spawn(UPGRADE_TASK, async move {
        let _guards = (observers, draining.clone().drop_guard());
        if let (Ok(client), Ok(replica)) = tokio::join!(client, replica) {
            let mut client = TokioIo::new(client);
            let mut replica = TokioIo::new(replica);
            let copy = tokio::io::copy_bidirectional(&mut client, &mut replica);
            let _ = draining.run_until_cancelled(copy).await;
        }
        Ok::<(), Infallible>(())
    });
    response
}

fn discard(gateway: &Gateway, mut body: Body) {
    if body.bytes().is_some() {
        return;
    }
    gateway.dialer.tasks.spawn(DISCARD_TASK, async move {
        let read = async { while body.frame().await.is_some_and(|frame| frame.is_ok()) {} };
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, read).await;
        Ok::<(), Infallible>(())
    });
}
