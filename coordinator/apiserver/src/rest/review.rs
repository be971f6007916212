//! Access and token reviews: `kubectl auth can-i` and `kubectl auth whoami`, and the same queries
//! about other users.

use muster_apimachinery::{ApiStatus, ResourceInfo, Verb};
use muster_kinds::Resource;
use muster_model::Namespace;
use serde_json::{Value, json};

use super::access::{OWNER_USER, groups, require, user};
use super::authentication::GUARD_PATH;
use super::body;
use super::context::{ResourceRequest, RestContext};
use super::response::{self, HttpResponse};
use crate::access::{AccessRequest, Caller};

pub(super) fn create(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let mut review = body::object(&request.headers, &request.bytes)?;
    let info = request.target.info();
    if !review.is_object() {
        return Err(ApiStatus::bad_request(format!("the body must be a {}", info.kind)));
    }

    review["kind"] = info.kind.into();
    review["apiVersion"] = info.api_version().into();
    let spec = &review["spec"];
    if !info.kind.starts_with("Self") {
        // Reviews of other users need permission.
        let resource = request.target.resource;
        let namespace = request.target.namespace.as_ref();
        let access_request =
            AccessRequest { resource, name: "", subresource: "", verb: "create", namespace };
        require(&request.caller, access_request)?;
    }

    review["status"] = match info.kind {
        "SelfSubjectAccessReview" => access(&request.caller, spec, None),
        "SubjectAccessReview" | "LocalSubjectAccessReview" => {
            let other = subject(context, spec)?;
            access(&other, spec, request.target.namespace.as_ref())
        }
        "TokenReview" => match context.guard.admit(None, spec["token"].as_str(), GUARD_PATH) {
            Ok(caller) => json!({"authenticated": true, "user": {
                "username": user(&caller),
                "groups": groups(&caller),
            }}),
            Err(status) => json!({"authenticated": false, "error": status.message()}),
        },
        "SelfSubjectRulesReview" => rules(request, &review["spec"]),
        _ => json!({"userInfo": {
            "username": user(&request.caller),
            "groups": groups(&request.caller),
        }}),
    };

    Ok(response::json(201, &review))
}

fn namespace_of(value: &Value) -> Option<Namespace> {
    Namespace::new(value["namespace"].as_str()?).ok()
}

/// Returns the user that a review is about.
fn subject(context: &RestContext, spec: &Value) -> Result<Caller, ApiStatus> {
    let groups = spec["groups"].as_array().into_iter().flatten();
    let groups: Vec<String> = groups.filter_map(Value::as_str).map(str::to_owned).collect();
    match spec["user"].as_str().unwrap_or_default() {
        OWNER_USER => Ok(Caller::Owner),
        "" if groups.is_empty() => Err(ApiStatus::bad_request("spec: name a user or groups")),
        name => Ok(context.guard.user_by_name(name, &groups)),
    }
}

/// Evaluates an access review. `scope` overrides the namespace in its attributes.
fn access(caller: &Caller, spec: &Value, scope: Option<&Namespace>) -> Value {
    let attributes = &spec["resourceAttributes"];
    let text = |field: &str| attributes[field].as_str().unwrap_or_default();
    let group = text("group");
    let resource = text("resource");
    let verb = text("verb");
    let subresource = text("subresource");
    let name = text("name");
    if spec["nonResourceAttributes"].is_object() {
        let is_read = spec["nonResourceAttributes"]["verb"] == "get";
        return json!({"allowed": is_read});
    }

    let matches = |candidate: &Resource| {
        let info = candidate.info();
        (resource == "*" || info.plural == resource) && (group == "*" || info.group == group)
    };
    let resources: Vec<Resource> = Resource::all().filter(matches).collect();

    let namespace = scope.cloned().or_else(|| namespace_of(attributes));
    let allowed = !resources.is_empty()
        && resources.iter().all(|resource| {
            let info = resource.info();
            let supported = match subresource {
                "" => info.verbs,
                subresource => {
                    info.subresource(subresource).map_or(&[][..], |subresource| subresource.verbs)
                }
            };

            let mut verbs = supported
                .iter()
                .map(|verb| verb.name())
                .filter(|candidate| verb == "*" || *candidate == verb)
                .peekable();

            verbs.peek().is_some()
                && verbs.all(|verb| {
                    let namespace = namespace.as_ref();
                    AccessRequest { resource: *resource, name, subresource, verb, namespace }
                        .is_allowed(caller)
                })
        });

    // Omit the reason for an ordinary denial: `kubectl auth can-i` would print it after `no`, which
    // breaks scripts that compare the output.
    let reason = if resources.is_empty() { "Muster has no such resource" } else { "" };
    json!({"allowed": allowed, "reason": reason})
}

fn rules(request: &ResourceRequest, spec: &Value) -> Value {
    let namespace = namespace_of(spec);
    let mut rules = Vec::new();
    let mut by_role = request.caller.clone();
    if let Caller::User { rules, .. } = &mut by_role {
        *rules = [].into();
    }

    let subresources = |info: &'static ResourceInfo| {
        let subresources =
            info.subresources.iter().map(|subresource| (subresource.name, subresource.verbs));
        std::iter::once(("", info.verbs)).chain(subresources)
    };

    for resource in Resource::all() {
        let info = resource.info();
        for (subresource, verbs) in subresources(info) {
            let is_allowed = |verb: &&Verb| {
                let verb = verb.name();
                let namespace = namespace.as_ref();
                AccessRequest { resource, name: "", subresource, verb, namespace }
                    .is_allowed(&by_role)
            };

            let verbs: Vec<&str> =
                verbs.iter().filter(is_allowed).map(|verb| verb.name()).collect();
            if !verbs.is_empty() {
                let resource = match subresource {
                    "" => info.plural.to_owned(),
                    subresource => format!("{}/{subresource}", info.plural),
                };
                let rule =
                    json!({"verbs": verbs, "apiGroups": [info.group], "resources": [resource]});
                rules.push(rule);
            }
        }
    }

    if let Caller::User { rules: granted, .. } = &request.caller {
        rules.extend(granted.iter().filter_map(|rule| rule.to_resource_rule(namespace.as_ref())));
    }
    json!({
        "resourceRules": rules,
        "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/version", "/api", "/apis"]}],
        "incomplete": false,
    })
}
