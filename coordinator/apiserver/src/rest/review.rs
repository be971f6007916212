//! What somebody may do, and who somebody is: `kubectl auth can-i` and `kubectl auth whoami`, and the same about others for
//! services that ask.

use muster_apimachinery::{ApiStatus, ResourceInfo, Verb};
use muster_kinds::Resource;
use muster_model::Namespace;
use serde_json::{Value, json};

use super::access::{OWNER, groups, require, user};
use super::answer::{self, Answer};
use super::authentication::PATH;
use super::body;
use super::context::{ResourceRequest, RestContext};
use crate::access::{Caller, Wish};

pub(super) fn create(context: &RestContext, asked: &ResourceRequest) -> Result<Answer, ApiStatus> {
    let mut review = body::object(&asked.headers, &asked.bytes)?;
    let info = asked.target.info();
    if !review.is_object() {
        return Err(ApiStatus::bad_request(format!("the body must be a {}", info.kind)));
    }
    review["kind"] = info.kind.into();
    review["apiVersion"] = info.api_version().into();
    let spec = &review["spec"];
    if !info.kind.starts_with("Self") {
        // What others may do is not everybody's business.
        let (resource, namespace) = (asked.target.resource, asked.target.namespace.as_ref());
        let wish = Wish { resource, name: "", part: "", verb: "create", namespace };
        require(&asked.caller, wish)?;
    }
    review["status"] = match info.kind {
        "SelfSubjectAccessReview" => access(&asked.caller, spec, None),
        "SubjectAccessReview" | "LocalSubjectAccessReview" => {
            let other = subject(context, spec)?;
            access(&other, spec, asked.target.namespace.as_ref())
        }
        "TokenReview" => match context.guard.admit(None, spec["token"].as_str(), PATH) {
            Ok(caller) => json!({"authenticated": true, "user": {
                "username": user(&caller),
                "groups": groups(&caller),
            }}),
            Err(refused) => json!({"authenticated": false, "error": refused.message()}),
        },
        "SelfSubjectRulesReview" => rules(asked, &review["spec"]),
        _ => json!({"userInfo": {
            "username": user(&asked.caller),
            "groups": groups(&asked.caller),
        }}),
    };
    Ok(answer::json(201, &review))
}

fn namespace_of(value: &Value) -> Option<Namespace> {
    Namespace::new(value["namespace"].as_str()?).ok()
}

/// Whom a review is about.
fn subject(context: &RestContext, spec: &Value) -> Result<Caller, ApiStatus> {
    let groups = spec["groups"].as_array().into_iter().flatten();
    let groups: Vec<String> = groups.filter_map(Value::as_str).map(str::to_owned).collect();
    match spec["user"].as_str().unwrap_or_default() {
        OWNER => Ok(Caller::Owner),
        "" if groups.is_empty() => Err(ApiStatus::bad_request("spec: name a user or groups")),
        name => Ok(context.guard.user_named(name, &groups)),
    }
}

/// Whether somebody may do what a review asks for, in its namespace or in a given one.
fn access(caller: &Caller, spec: &Value, within: Option<&Namespace>) -> Value {
    let attributes = &spec["resourceAttributes"];
    let text = |field: &str| attributes[field].as_str().unwrap_or_default();
    let (group, resource, verb) = (text("group"), text("resource"), text("verb"));
    let (part, name) = (text("subresource"), text("name"));
    if spec["nonResourceAttributes"].is_object() {
        let reads = spec["nonResourceAttributes"]["verb"] == "get";
        return json!({"allowed": reads});
    }
    let matches = |one: &Resource| {
        let info = one.info();
        (resource == "*" || info.plural == resource) && (group == "*" || info.group == group)
    };
    let found: Vec<Resource> = Resource::all().filter(matches).collect();
    let namespace = within.cloned().or_else(|| namespace_of(attributes));
    let allowed = !found.is_empty()
        && found.iter().all(|resource| {
            let info = resource.info();
            let known = match part {
                "" => info.verbs,
                part => info.subresource(part).map_or(&[][..], |part| part.verbs),
            };
            let mut wanted = known
                .iter()
                .map(|one| one.name())
                .filter(|one| verb == "*" || *one == verb)
                .peekable();
            wanted.peek().is_some()
                && wanted.all(|verb| {
                    let namespace = namespace.as_ref();
                    Wish { resource: *resource, name, part, verb, namespace }.is_allowed(caller)
                })
        });
    // Scripts compare the answer of `kubectl auth can-i` with `no`, which a reason would follow.
    let reason = if found.is_empty() { "Muster has no such resource" } else { "" };
    json!({"allowed": allowed, "reason": reason})
}

fn rules(asked: &ResourceRequest, spec: &Value) -> Value {
    let namespace = namespace_of(spec);
    let mut rules = Vec::new();
    let mut by_role = asked.caller.clone();
    if let Caller::User { rules, .. } = &mut by_role {
        *rules = [].into();
    }
    let parts = |info: &'static ResourceInfo| {
        let parts = info.subresources.iter().map(|part| (part.name, part.verbs));
        std::iter::once(("", info.verbs)).chain(parts)
    };
    for resource in Resource::all() {
        let info = resource.info();
        for (part, verbs) in parts(info) {
            let may = |verb: &&Verb| {
                let (verb, namespace) = (verb.name(), namespace.as_ref());
                Wish { resource, name: "", part, verb, namespace }.is_allowed(&by_role)
            };
            let verbs: Vec<&str> = verbs.iter().filter(may).map(|verb| verb.name()).collect();
            if !verbs.is_empty() {
                let resource = match part {
                    "" => info.plural.to_owned(),
                    part => format!("{}/{part}", info.plural),
                };
                let rule =
                    json!({"verbs": verbs, "apiGroups": [info.group], "resources": [resource]});
                rules.push(rule);
            }
        }
    }
    if let Caller::User { rules: own, .. } = &asked.caller {
        rules.extend(own.iter().filter_map(|rule| rule.shown(namespace.as_ref())));
    }
    json!({
        "resourceRules": rules,
        "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/version", "/api", "/apis"]}],
        "incomplete": false,
    })
}
