//! Passes an authenticated request to the handler of its resource and verb.

use axum::body::Body;
use axum::http::{HeaderMap, Method};
use muster_apimachinery::{
    AGGREGATED_CONTENT_TYPE, ApiStatus, FieldSelector, OPENAPI_V2, Query, StatusReason, Verb,
    aggregated, api_versions, group, group_list, openapi_v2, resource_list,
};
use muster_kinds::{Resource, Source};
use tokio_stream::StreamExt as _;

use super::access::{self, require};
use super::answer::{self, Answer};
use super::context::{Received, ResourceRequest, RestContext};
use super::route::{self, Target};
use super::{eviction, forward, log, nodes, read, review, scale, schemas, tokens, watch, write};
use crate::access::Wish;

/// Answers a request, or lets the leader answer it.
///
/// # Errors
/// The refusal that the client should get.
pub async fn respond(context: &RestContext, received: Received) -> Result<Answer, ApiStatus> {
    let (path, query) = received.target.split_once('?').unwrap_or((&received.target, ""));
    let path = path.trim_end_matches('/');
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
    if !is_review && let Some(leader) = forward::destination(context, &received) {
        // A stream that breaks off ends, as it would on a connection to the leader itself.
        let answer = forward::to_leader(context, &leader, received).await?;
        return Ok(
            answer.map(|body| Body::from_stream(body.into_data_stream().take_while(Result::is_ok)))
        );
    }
    let Received { caller, method, headers, bytes, .. } = received;
    let asked = ResourceRequest { caller, target, query, headers, bytes };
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

/// Discovery and schemas.
fn described(segments: &[&str], headers: &HeaderMap) -> Option<Result<Answer, ApiStatus>> {
    let infos = Resource::infos();
    let wants_all = read::accepted(headers).any(|parameters| {
        parameters.contains(&"as=APIGroupDiscoveryList") && parameters.contains(&"v=v2")
    });
    let all = |core| {
        answer::bytes(200, AGGREGATED_CONTENT_TYPE, aggregated(infos, core).to_string().into())
    };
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
    asked: ResourceRequest,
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
