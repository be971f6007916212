//! From a request to an answer.

use std::sync::Arc;

use axum::extract::connect_info::ConnectInfo;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, header};
use muster_apimachinery::{
    AGGREGATED, ApiStatus, FieldSelector, OPENAPI_V2, Query, StatusReason, Verb, aggregated,
    api_versions, group, group_list, openapi_v2, resource_list,
};
use muster_kinds::{Resource, Source};
use muster_model::AccessRole;
use muster_service::Tasks;
use muster_sessions::{Dial, ExecRelay, Hub, LogRelay};
use muster_trust::Peer;
use serde_json::json;
use tracing::{Instrument as _, debug_span};

use super::access::{self, require};
use super::answer::{self, Answer};
use super::feed::Feed;
use super::route::{self, Target};
use super::{
    body, compression, eviction, forward, log, nodes, pipelines, read, remote, review, scale,
    schemas, tokens, watch, web, write,
};
use crate::access::{BrowserGuard, Caller, Guard, Wish, check_headers, check_program};
use crate::write::Writer;
use muster_driver::Driver;

/// What the guard calls this API.
pub(super) const PATH: &str = "/kubernetes/api";

/// What the API works with.
#[derive(Debug, Clone)]
pub struct RestContext {
    /// The replicated state.
    pub driver: Driver,
    /// Objects as they are shown.
    pub feed: Arc<Feed>,
    /// What changes them.
    pub writer: Writer,
    /// Who hears of changes.
    pub hub: Arc<Hub>,
    /// Logs from agents.
    pub logs: Arc<LogRelay>,
    /// Programs in replicas.
    pub exec_relay: Arc<ExecRelay>,
    /// Who may do what.
    pub guard: Arc<Guard>,
    /// Which browsers are let in.
    pub browsers: Arc<BrowserGuard>,
    /// What open web pages are sent.
    pub pages: Arc<web::WebStreams>,
    /// How other members are reached.
    pub dial: Dial,
    /// Where connections that go on are looked after.
    pub tasks: Tasks,
}

/// Who is at the other end of a request's connection.
#[derive(Debug, Clone)]
pub struct PeerInfo(pub Peer);

/// A request that has come in whole.
pub(super) struct Received {
    pub(super) caller: Caller,
    pub(super) method: Method,
    /// The path, with its query.
    pub(super) target: String,
    pub(super) headers: HeaderMap,
    pub(super) bytes: Vec<u8>,
    /// Whether another member sent it on, which is done once.
    pub(super) is_forwarded: bool,
}

/// A request that is about a resource.
pub(super) struct Asked {
    pub(super) caller: Caller,
    pub(super) target: Target,
    pub(super) query: Query,
    pub(super) headers: HeaderMap,
    pub(super) bytes: Vec<u8>,
}

/// Answers everything that no route of its own answers.
pub async fn serve(
    State(context): State<RestContext>,
    ConnectInfo(PeerInfo(peer)): ConnectInfo<PeerInfo>,
    request: Request,
) -> Answer {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    if remote::is_remote(&path, request.headers()) {
        let answer = remote::serve(&context, &peer, request).await;
        return answer.unwrap_or_else(|status| answer::refusal(&status));
    }
    if !peer.is_tls && web::is_site(&path) {
        return web::serve(&context, &peer, request).await;
    }
    let takes_gzip = compression::is_accepted(request.headers());
    let span = debug_span!("request", otel.name = %method, otel.kind = "server", url.path = path);
    let answer = async {
        match receive(&context, &peer, request).await? {
            Some(received) if takes_gzip => {
                compression::gzip(respond(&context, received).await?).await
            }
            Some(received) => respond(&context, received).await,
            None => Ok(answer::json(200, &version())),
        }
    };
    let answer = answer.instrument(span).await;
    answer.unwrap_or_else(|status| {
        tracing::debug!(%method, path, code = status.code(), message = %status.message, "refused");
        match pipelines::is_path(&path) {
            true => pipelines::refusal(&status, &path),
            false => answer::refusal(&status),
        }
    })
}

/// A request, and whose it is; `None` for one that needs nobody: the version.
async fn receive(
    context: &RestContext,
    peer: &Peer,
    request: Request,
) -> Result<Option<Received>, ApiStatus> {
    let path = request.uri().path().trim_end_matches('/');
    if path == "/version" && request.method() == Method::GET {
        return Ok(None);
    }
    let is_api = ["/api", "/apis", "/openapi"].iter().any(|root| {
        path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    if !is_api {
        return Err(ApiStatus::no_such_resource());
    }
    let is_pipelines = pipelines::is_path(path);
    let caller = caller(context, peer, &request)?;
    let method = request.method().clone();
    let (parts, body) = request.into_parts();
    let bytes = match method {
        Method::GET => Vec::new(),
        _ if is_pipelines => body::read(body, pipelines::LARGEST_UPLOAD).await?,
        _ => body::read(body, body::MOST).await?,
    };
    let target = parts.uri.path_and_query().map_or("/", |target| target.as_str()).to_owned();
    let headers = parts.headers;
    Ok(Some(Received { caller, method, target, headers, bytes, is_forwarded: false }))
}

/// Answers a request, or lets the leader answer it.
pub(super) async fn respond(
    context: &RestContext,
    received: Received,
) -> Result<Answer, ApiStatus> {
    let (path, query) = received.target.split_once('?').unwrap_or((&received.target, ""));
    let path = path.trim_end_matches('/');
    if pipelines::is_path(path) || web::is_call(path) {
        return match forward::leader(context).filter(|_| !received.is_forwarded) {
            Some(leader) => forward::to_leader(context, &leader, received).await,
            None if web::is_call(path) => web::respond(context, received).await,
            None => Ok(pipelines::respond(context, received).await),
        };
    }
    let query = Query::parse(query);
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    if received.method == Method::GET
        && let Some(answer) = described(&segments, &received.headers)
    {
        return answer;
    }
    let (group, version, rest) = match &segments[..] {
        ["api", version, rest @ ..] => ("", *version, rest),
        ["apis", group, version, rest @ ..] => (*group, *version, rest),
        _ => return Err(ApiStatus::no_such_resource()),
    };
    let target = route::target(group, version, rest)?;
    let is_review = target.source() == Source::Reviews;
    if !is_review
        && !received.is_forwarded
        && let Some(leader) = forward::leader(context)
    {
        return forward::to_leader(context, &leader, received).await;
    }
    let Received { caller, method, headers, bytes, .. } = received;
    let asked = Asked { caller, target, query, headers, bytes };
    if method == Method::GET || is_review {
        return resource(context, &method, asked).await;
    }
    let (target, user) = (asked.target.clone(), access::user(&asked.caller));
    let is_dry = asked.query.get("dryRun").is_some();
    let answer = resource(context, &method, asked).await;
    let code = answer.as_ref().map_or_else(ApiStatus::code, |answer| answer.status().as_u16());
    // Who changed what, or tried to.
    tracing::info!(
        target: "audit",
        user,
        %method,
        resource = target.info().qualified(),
        namespace = target.namespace_text(),
        name = target.name,
        part = target.part,
        dry_run = is_dry,
        code,
    );
    answer
}

/// Whose a request is.
pub(super) fn caller(
    context: &RestContext,
    peer: &Peer,
    request: &Request,
) -> Result<Caller, ApiStatus> {
    if !peer.is_tls && pipelines::is_path(request.uri().path()) {
        return own_program(peer, request.headers());
    }
    if !peer.is_tls {
        return Err(ApiStatus::new(
            StatusReason::Forbidden,
            "this address takes no credentials in the clear: use https://, as in the configuration that `muster kubeconfig` prints",
        ));
    }
    let bearer = request.headers().get(header::AUTHORIZATION);
    let bearer = bearer.and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let caller = context.guard.admit(Some(peer), bearer, PATH).map_err(|status| {
        let reason = match status.code() {
            tonic::Code::PermissionDenied => StatusReason::Forbidden,
            _ => StatusReason::Unauthorized,
        };
        ApiStatus::new(reason, status.message())
    })?;
    impersonated(context, caller, request.headers())
}

/// The owner, if a program of his speaks in the clear, as the client of KFP does.
fn own_program(peer: &Peer, headers: &HeaderMap) -> Result<Caller, ApiStatus> {
    let check = check_headers(headers).and_then(|()| check_program(peer.address, peer.at));
    check.map(|()| Caller::Owner).map_err(|why| {
        let message = format!(
            "in the clear, only programs of the coordinator's own user on this machine are served, and this request {why}; \
             use https:// and a token"
        );
        ApiStatus::new(StatusReason::Forbidden, message)
    })
}

/// Whoever administers the cluster may try what another user may do (`kubectl --as`).
fn impersonated(
    context: &RestContext,
    caller: Caller,
    headers: &HeaderMap,
) -> Result<Caller, ApiStatus> {
    let mut others = headers.keys().filter(|name| name.as_str().starts_with("impersonate-"));
    let Some(user) = headers.get("impersonate-user") else {
        return match others.next() {
            None => Ok(caller),
            Some(name) => Err(ApiStatus::bad_request(format!("{name} needs Impersonate-User"))),
        };
    };
    let known = ["impersonate-user", "impersonate-group"];
    if let Some(other) = others.find(|name| !known.contains(&name.as_str())) {
        let message = format!("{other}: only users and groups can be impersonated");
        return Err(ApiStatus::bad_request(message));
    }
    let user = user.to_str().ok().filter(|user| !user.is_empty());
    let user = user.ok_or_else(|| ApiStatus::bad_request("Impersonate-User names nobody"))?;
    if caller.require(AccessRole::Admin, None, "act as another").is_err() {
        let message = format!(
            "users {user:?} is forbidden: User {:?} cannot impersonate resource \"users\" in API group \"\" at the cluster scope",
            access::user(&caller)
        );
        return Err(ApiStatus::new(StatusReason::Forbidden, message));
    }
    let groups = headers.get_all("impersonate-group").into_iter();
    let groups: Vec<String> =
        groups.map(|one| String::from_utf8_lossy(one.as_bytes()).into()).collect();
    tracing::info!(target: "audit", user = access::user(&caller), r#as = user, ?groups);
    Ok(context.guard.user_named(user, &groups))
}

/// Discovery and schemas.
fn described(segments: &[&str], headers: &HeaderMap) -> Option<Result<Answer, ApiStatus>> {
    let infos = Resource::infos();
    let wants_all = read::accepted(headers).any(|parameters| {
        parameters.contains(&"as=APIGroupDiscoveryList") && parameters.contains(&"v=v2")
    });
    let all = |core| answer::bytes(200, AGGREGATED, aggregated(infos, core).to_string().into());
    let found = |value: Option<serde_json::Value>| {
        value.map(|value| answer::json(200, &value)).ok_or_else(ApiStatus::no_such_resource)
    };
    Some(match segments {
        ["api"] if wants_all => Ok(all(true)),
        ["apis"] if wants_all => Ok(all(false)),
        ["api"] => Ok(answer::json(200, &api_versions())),
        ["apis"] => Ok(answer::json(200, &group_list(infos))),
        ["api", version] => found(resource_list(infos, "", version)),
        ["apis", name] => found(group(infos, name)),
        ["apis", group, version] => found(resource_list(infos, group, version)),
        ["openapi", "v2"] => Ok(answer::bytes(200, OPENAPI_V2, openapi_v2())),
        ["openapi", "v3"] => Ok(schemas::root()),
        ["openapi", "v3", "api", version] => schemas::document("", version),
        ["openapi", "v3", "apis", group, version] => schemas::document(group, version),
        _ => return None,
    })
}

async fn resource(
    context: &RestContext,
    method: &Method,
    asked: Asked,
) -> Result<Answer, ApiStatus> {
    let (target, info) = (&asked.target, asked.target.info());
    let watches = asked.query.flag("watch") && target.is_collection();
    let verb = match (method, target.is_collection()) {
        (&Method::GET, true) if watches => "watch",
        (&Method::GET, true) => "list",
        (&Method::GET, false) => "get",
        (&Method::POST, true) => "create",
        (&Method::POST, false) if !target.part.is_empty() => "create",
        (&Method::PUT, false) => "update",
        (&Method::PATCH, false) => "patch",
        (&Method::DELETE, true) => "deletecollection",
        (&Method::DELETE, false) => "delete",
        _ => return Err(not_allowed(method, target)),
    };
    if target.source() == Source::Reviews {
        return if verb == "create" {
            review::create(context, &asked)
        } else {
            Err(not_allowed(method, target))
        };
    }
    if target.namespace.is_none() && info.namespaced && verb == "create" {
        return Err(not_allowed(method, target));
    }
    // Who may look into a namespace may look at it.
    let own = muster_model::Namespace::new(target.name.as_str()).ok();
    let namespace = match target.source() {
        Source::Namespaces if method == Method::GET => own.as_ref(),
        _ => target.namespace.as_ref(),
    };
    // A list or a watch of one name is about that object.
    let selector = asked.query.get("fieldSelector").filter(|_| matches!(verb, "list" | "watch"));
    let selector = selector.and_then(|text| FieldSelector::parse(text).ok());
    let name = selector.as_ref().and_then(|one| one.get("metadata.name")).unwrap_or(&target.name);
    let wish = Wish { resource: target.resource, name, part: &target.part, verb, namespace };
    require(&asked.caller, wish)?;
    let can = |verb| info.verbs.contains(&verb);
    match (verb, target.source(), &*target.part) {
        ("get", _, "log") => log::log(context, &asked).await,
        ("get", _, "scale") => scale::get(context, &asked).await,
        ("update", _, "scale") => scale::replace(context, &asked).await,
        ("patch", _, "scale") => scale::patch(context, &asked).await,
        ("get", ..) => read::get(context, &asked).await,
        ("list", ..) => read::list(context, &asked).await,
        ("watch", ..) => watch::watch(context, asked).await,
        ("patch", Source::Nodes, "") => nodes::patch(context, &asked).await,
        ("create", Source::Pods, "eviction") => eviction::create(context, &asked).await,
        ("create", Source::Stored, "token") => tokens::create(context, &asked).await,
        ("create", _, "") if can(Verb::Create) => write::create(context, &asked).await,
        ("update", _, "") if can(Verb::Update) => write::replace(context, &asked).await,
        ("patch", _, "") if can(Verb::Patch) => write::patch(context, &asked).await,
        ("delete", _, "") if can(Verb::Delete) => write::delete(context, &asked).await,
        ("deletecollection", _, "") if can(Verb::DeleteCollection) => {
            write::delete_all(context, &asked).await
        }
        _ => Err(not_allowed(method, target)),
    }
}

fn not_allowed(method: &Method, target: &Target) -> ApiStatus {
    let message = match (target.source(), &*target.part) {
        (_, "status") => "Muster alone writes the status of what it runs".into(),
        _ => format!("{method} is not allowed on {}", target.info().qualified()),
    };
    ApiStatus::new(StatusReason::MethodNotAllowed, message).about(target.info(), &target.name)
}

fn version() -> serde_json::Value {
    json!({
        "major": "1",
        "minor": "36",
        "gitVersion": concat!("v1.36.0+muster-", env!("CARGO_PKG_VERSION")),
        "gitCommit": "",
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "",
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, std::env::consts::ARCH),
    })
}
