//! Passes an authenticated request to the handler of its resource and verb.

use axum::body::Body;
use axum::http::{HeaderMap, Method};
use muster_apimachinery::{
    AGGREGATED_CONTENT_TYPE, ApiStatus, FieldSelector, OPENAPI_V2, Query, StatusReason, Verb,
    aggregated, api_versions, group, group_list, openapi_v2, resource_list,
};
use muster_kinds::{Resource, Source};
use muster_model::ObjectMeta;
use tokio_stream::StreamExt as _;

use super::access::require;
use super::context::{ReceivedRequest, ResourceRequest, RestContext};
use super::response::{self, HttpResponse};
use super::route::{self, Target};
use super::{
    body, eviction, forward, log, nodes, read, review, scale, schemas, tokens, watch, write,
};
use crate::access::AccessRequest;
use crate::audit;

/// Handles a request, or forwards it to the leader.
///
/// # Errors
/// The status to return to the client.
pub async fn respond(
    context: &RestContext,
    received: ReceivedRequest,
) -> Result<HttpResponse, ApiStatus> {
    let (path, query) = received.target.split_once('?').unwrap_or((&received.target, ""));
    let path = path.trim_end_matches('/');
    let query = Query::parse(query);
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    if received.method == Method::GET
        && let Some(response) = discovery(&segments, &received.headers)
    {
        return response;
    }

    let (group, version, rest) = match &segments[..] {
        ["api", version, rest @ ..] => ("", *version, rest),
        ["apis", group, version, rest @ ..] => (*group, *version, rest),
        _ => return Err(ApiStatus::no_such_resource()),
    };

    let target = route::target(group, version, rest)?;
    let is_review = target.source() == Source::Reviews;
    if is_review {
        audit::set_change(false);
    }

    if !is_review && let Some(leader) = forward::destination(context, &received) {
        // If the leader's stream fails, end the body, as a direct connection to the leader would.
        let response = forward::to_leader(context, &leader, received).await?;
        return Ok(response
            .map(|body| Body::from_stream(body.into_data_stream().take_while(Result::is_ok))));
    }

    let ReceivedRequest { caller, method, headers, bytes, .. } = received;
    let request = ResourceRequest { caller, target, query, headers, bytes };
    handle_resource(context, &method, request).await
}

/// Serves the discovery and OpenAPI paths. Returns `None` for other paths.
fn discovery(segments: &[&str], headers: &HeaderMap) -> Option<Result<HttpResponse, ApiStatus>> {
    let infos = Resource::infos();
    let wants_aggregated = read::accepted(headers).any(|parameters| {
        parameters.contains(&"as=APIGroupDiscoveryList") && parameters.contains(&"v=v2")
    });
    let aggregated_response = |core| {
        response::bytes(200, AGGREGATED_CONTENT_TYPE, aggregated(infos, core).to_string().into())
    };
    let json_or_not_found = |value: Option<serde_json::Value>| {
        value.map(|value| response::json(200, &value)).ok_or_else(ApiStatus::no_such_resource)
    };
    Some(match segments {
        ["api"] if wants_aggregated => Ok(aggregated_response(true)),
        ["apis"] if wants_aggregated => Ok(aggregated_response(false)),
        ["api"] => Ok(response::json(200, &api_versions())),
        ["apis"] => Ok(response::json(200, &group_list(infos))),
        ["api", version] => json_or_not_found(resource_list(infos, "", version)),
        ["apis", name] => json_or_not_found(group(infos, name)),
        ["apis", group, version] => json_or_not_found(resource_list(infos, group, version)),
        ["openapi", "v2"] => Ok(response::bytes(200, OPENAPI_V2, openapi_v2())),
        ["openapi", "v3"] => Ok(schemas::root()),
        ["openapi", "v3", "api", version] => schemas::document("", version),
        ["openapi", "v3", "apis", group, version] => schemas::document(group, version),
        _ => return None,
    })
}

async fn handle_resource(
    context: &RestContext,
    method: &Method,
    request: ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let target = &request.target;
    let info = request.target.info();
    let is_watch = request.query.flag("watch") && target.is_collection();
    let verb = match (method, target.is_collection()) {
        (&Method::GET, true) if is_watch => "watch",
        (&Method::GET, true) => "list",
        (&Method::GET, false) => "get",
        (&Method::POST, true) => "create",
        (&Method::POST, false) if !target.subresource.is_empty() => "create",
        (&Method::PUT, false) => "update",
        (&Method::PATCH, false) => "patch",
        (&Method::DELETE, true) => "deletecollection",
        (&Method::DELETE, false) => "delete",
        _ => return Err(not_allowed(method, target)),
    };

    if target.source() == Source::Reviews {
        return if verb == "create" {
            review::create(context, &request)
        } else {
            Err(not_allowed(method, target))
        };
    }

    if target.namespace.is_none() && info.namespaced && verb == "create" {
        return Err(not_allowed(method, target));
    }

    // A user who may read within a namespace may also read the namespace object.
    let named_namespace = muster_model::Namespace::new(target.name.as_str()).ok();
    let namespace = match target.source() {
        Source::Namespaces if method == Method::GET => named_namespace.as_ref(),
        _ => target.namespace.as_ref(),
    };

    // A list or watch that selects a single name is authorized for that object.
    let selector =
        if matches!(verb, "list" | "watch") { request.query.get("fieldSelector") } else { None };
    let selector = selector.and_then(|text| FieldSelector::parse(text).ok());
    let name =
        selector.as_ref().and_then(|fields| fields.get("metadata.name")).unwrap_or(&target.name);
    let access_request = AccessRequest {
        name,
        subresource: &target.subresource,
        ..AccessRequest::new(verb, target.resource, namespace)
    };

    require(&request.caller, access_request).inspect_err(|_| {
        // The name of a new object is only in the body.
        if verb == "create"
            && name.is_empty()
            && let Ok(object) = body::object(&request.headers, &request.bytes)
        {
            audit::object(&info.qualified(), target.namespace_text(), object.name());
        }
    })?;

    let supports = |verb| info.verbs.contains(&verb);
    match (verb, target.source(), &*target.subresource) {
        ("get", _, "log") => log::log(context, &request).await,
        ("get", _, "scale") => scale::get(context, &request).await,
        ("update", _, "scale") => scale::replace(context, &request).await,
        ("patch", _, "scale") => scale::patch(context, &request).await,
        ("get", ..) => read::get(context, &request).await,
        ("list", ..) => read::list(context, &request).await,
        ("watch", ..) => watch::watch(context, request).await,
        ("patch", Source::Nodes, "") => nodes::patch(context, &request).await,
        ("create", Source::Pods, "eviction") => eviction::create(context, &request).await,
        ("create", Source::Stored, "token") => tokens::create(context, &request).await,
        ("create", _, "") if supports(Verb::Create) => write::create(context, &request).await,
        ("update", _, "") if supports(Verb::Update) => write::replace(context, &request).await,
        ("patch", _, "") if supports(Verb::Patch) => write::patch(context, &request).await,
        ("delete", _, "") if supports(Verb::Delete) => write::delete(context, &request).await,
        ("deletecollection", _, "") if supports(Verb::DeleteCollection) => {
            write::delete_all(context, &request).await
        }
        _ => Err(not_allowed(method, target)),
    }
}

fn not_allowed(method: &Method, target: &Target) -> ApiStatus {
    let message = match (target.source(), &*target.subresource) {
        (_, "status") => "the status is read-only: only Muster updates it".into(),
        _ => match muster_kinds::models::Catalog::of_resource(&target.info().qualified()) {
            Some(catalog) => catalog.read_only_advice().into(),
            None => format!("{method} is not allowed on {}", target.info().qualified()),
        },
    };
    ApiStatus::new(StatusReason::MethodNotAllowed, message).about(target.info(), &target.name)
}
