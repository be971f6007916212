//! POST, PUT, PATCH and DELETE: from requests to writes, and from refusals to the words that clients compare.

use std::sync::Arc;

use axum::http::header;
use muster_apimachinery::{ApiStatus, Cause, ResourceInfo, StatusReason};
use muster_kinds::Source;
use muster_model::{Millis, Namespace, Uid};
use serde_json::{Value, json};

use super::answer::{self, Answer, warn};
use super::body;
use super::context::{ResourceRequest, RestContext};
use super::read::{deleted_all, matching, named, named_at, unsupported_value};
use super::refused::refused;
use crate::objects::index_of_version;
use crate::write::{
    Change, Deletion, Outcome, Patch, Propagation, Refusal, UnknownFields, Write, WriteError,
    WriteOptions, object_at,
};

/// The content type of configurations that the server applies.
const APPLY: &str = "application/apply-patch+yaml";

/// Of these, clients get the object that they have deleted, and not a `Status`.
const DELETED_ARE_SHOWN: [&str; 4] =
    ["persistentvolumeclaims", "pods", "resourcequotas", "serviceaccounts"];

/// Whether nothing shall change.
pub(super) fn is_dry(asked: &ResourceRequest) -> Result<bool, ApiStatus> {
    match asked.query.get("dryRun") {
        None => Ok(false),
        Some("All") => Ok(true),
        Some(other) => Err(unsupported_value(asked, "dryRun", other, &["All"])),
    }
}

/// The body of a part of an object, which has a kind of its own.
pub(super) fn sent_as(
    mut object: Value,
    api_version: &str,
    kind: &str,
) -> Result<Value, ApiStatus> {
    if object.is_null() {
        object = json!({});
    }
    let is = |field: &str, expected: &str| object[field].is_null() || object[field] == expected;
    if !object.is_object() || !is("kind", kind) || !is("apiVersion", api_version) {
        return Err(ApiStatus::bad_request(format!("the body must be a {kind} of {api_version}")));
    }
    object["kind"] = kind.into();
    object["apiVersion"] = api_version.into();
    Ok(object)
}

/// An object that was sent, as what its path says.
fn sent(asked: &ResourceRequest, mut object: Value) -> Result<Value, ApiStatus> {
    let info = asked.target.info();
    if !object.is_object() || !(object["metadata"].is_null() || object["metadata"].is_object()) {
        return Err(ApiStatus::bad_request(format!("the body must be a {}", info.kind)));
    }
    for (field, expected) in [("apiVersion", info.api_version()), ("kind", info.kind.to_owned())] {
        match object.get(field).and_then(Value::as_str).unwrap_or_default() {
            "" => object[field] = expected.into(),
            same if same == expected => {}
            other => {
                return Err(ApiStatus::bad_request(format!(
                    "the {field} in the data ({other}) does not match the {field} of the path ({expected})"
                )));
            }
        }
    }
    let namespace = asked.target.namespace_text();
    match object["metadata"]["namespace"].as_str().unwrap_or_default() {
        "" => {}
        same if same == namespace => {}
        other => {
            return Err(ApiStatus::bad_request(format!(
                "the namespace of the provided object ({other}) does not match the namespace of the request ({namespace})"
            )));
        }
    }
    Ok(object)
}

/// How a request wants objects to be written.
fn options(asked: &ResourceRequest) -> Result<WriteOptions, ApiStatus> {
    let agent = asked.headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    let agent = agent.and_then(|agent| agent.split('/').next()).unwrap_or("unknown");
    let unknown_fields = match asked.query.get("fieldValidation") {
        None | Some("Warn") => UnknownFields::Warn,
        Some("Ignore") => UnknownFields::Ignore,
        Some("Strict") => UnknownFields::Refuse,
        Some(other) => {
            let known = ["Ignore", "Strict", "Warn"];
            return Err(unsupported_value(asked, "fieldValidation", other, &known));
        }
    };
    Ok(WriteOptions {
        manager: asked.query.get("fieldManager").unwrap_or(agent).to_owned(),
        dry_run: is_dry(asked)?,
        unknown_fields,
        submit_dir: String::new(),
        virtual_environment: String::new(),
        folder: String::new(),
    })
}

/// The object of a body. Whoever wants to know of mistakes hears of fields that stand twice: one of them would be lost.
fn received(asked: &ResourceRequest) -> Result<Value, ApiStatus> {
    let object = body::object(&asked.headers, &asked.bytes)?;
    let is_strict = asked.query.get("fieldValidation") == Some("Strict");
    if is_strict && body::media_type(&asked.headers) == "application/json" {
        body::yaml(&asked.bytes)?;
    }
    sent(asked, object)
}

pub(super) async fn create(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    let object = received(asked)?;
    if object["metadata"]["resourceVersion"].as_str().is_some_and(|version| !version.is_empty()) {
        return Err(ApiStatus::bad_request(
            "resourceVersion should not be set on objects to be created",
        ));
    }
    write(context, asked, Change::Create(object)).await
}

pub(super) async fn replace(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    let object = received(asked)?;
    write(context, asked, Change::Replace(object)).await
}

pub(super) async fn patch(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    let kind = body::media_type(&asked.headers);
    let is_builtin = asked.target.info().is_builtin();
    let patch = match &*kind {
        APPLY => return write(context, asked, applied(asked)?).await,
        "application/merge-patch+json" => {
            let patch = body::json(&asked.bytes)?;
            if !patch.is_object() {
                let message = "the patch cannot be applied: a merge patch is a JSON object";
                return Err(ApiStatus::bad_request(message));
            }
            Patch::Merge(patch)
        }
        "application/json-patch+json" => Patch::Json(body::json(&asked.bytes)?),
        "application/strategic-merge-patch+json" if is_builtin => {
            Patch::Strategic(body::json(&asked.bytes)?)
        }
        other => {
            let mut accepted =
                vec!["application/json-patch+json", "application/merge-patch+json", APPLY];
            if is_builtin {
                accepted.push("application/strategic-merge-patch+json");
            }
            return Err(body::unsupported(other, &accepted));
        }
    };
    write(context, asked, Change::Patch(patch)).await
}

/// A configuration that the server applies.
fn applied(asked: &ResourceRequest) -> Result<Change, ApiStatus> {
    if asked.query.get("fieldManager").is_none() {
        let message = "Required value: is required for apply patch".into();
        let reason = "FieldValueRequired".into();
        let cause = Cause { reason, message, field: "fieldManager".into() };
        return Err(ApiStatus::invalid(asked.target.info(), &asked.target.name, vec![cause]));
    }
    let config = sent(asked, body::yaml(&asked.bytes)?)?;
    if config["metadata"]["managedFields"].as_array().is_some_and(|all| !all.is_empty()) {
        return Err(ApiStatus::bad_request("metadata.managedFields must be nil"));
    }
    Ok(Change::Apply { config, force: asked.query.flag("force"), creates: true })
}

pub(super) async fn write(
    context: &RestContext,
    asked: &ResourceRequest,
    change: Change,
) -> Result<Answer, ApiStatus> {
    let (target, info) = (&asked.target, asked.target.info());
    let options = options(asked)?;
    let write = Write {
        resource: target.resource,
        namespace: target.namespace.clone().unwrap_or_else(Namespace::default_namespace),
        name: target.name.clone(),
        change,
    };
    let name = write.place().1.unwrap_or_default().to_owned();
    let key = (target.resource.collection(), target.namespace_text().into(), target.name.clone());
    let before = context.feed.peek(|history| history.get(&key).map(|entry| entry.object.clone()));
    let done = match context.writer.write(None, &[write], &options).await {
        Ok(done) => done,
        Err(error) => {
            return Err(only_a_replica(context, asked, &error, "changed")
                .await?
                .unwrap_or_else(|| refused(info, &name, error)));
        }
    };
    let Some(written) = done.written.first() else {
        return Err(ApiStatus::new(StatusReason::InternalError, "nothing was written"));
    };
    let name = &written.name;
    // A dry run has applied nothing.
    let now = match options.dry_run {
        true => named(context, asked, name).await?,
        false => named_at(context, asked, name, done.state.applied()).await?,
    };
    let now = now.map(|entry| entry.object);
    let object = if options.dry_run {
        let cluster = context.writer.cluster();
        let mut object =
            object_at(&done.state, cluster, target.resource, target.namespace_text(), name)
                .unwrap_or_default();
        // It has the version of the one that it would take the place of.
        match (object["metadata"].as_object_mut(), now) {
            (Some(metadata), Some(now)) => {
                let version = now["metadata"]["resourceVersion"].clone();
                metadata.insert("resourceVersion".into(), version);
            }
            (Some(metadata), None) => drop(metadata.shift_remove("resourceVersion")),
            _ => {}
        }
        Arc::new(object)
    } else {
        // One that was being deleted is gone with its last finalizer.
        now.or_else(|| before.flatten().map(without_finalizers))
            .unwrap_or_else(|| Arc::new(answer::deleted(info, name, &written.uid.0)))
    };
    let code = if written.outcome == Outcome::Created { 201 } else { 200 };
    let mut answer = answer::json(code, &object);
    warn(&mut answer, &written.warnings);
    Ok(answer)
}

/// An object as it was when its last finalizer was taken off.
fn without_finalizers(mut object: Arc<Value>) -> Arc<Value> {
    if let Some(metadata) = Arc::make_mut(&mut object)["metadata"].as_object_mut() {
        metadata.shift_remove("finalizers");
    }
    object
}

/// An object's uid.
pub(super) fn uid(object: &Value) -> &str {
    object["metadata"]["uid"].as_str().unwrap_or_default()
}

/// What a deletion asks for, in its body or its query.
fn deletion(asked: &ResourceRequest, name: &str) -> Result<Deletion, ApiStatus> {
    let options = body::object(&asked.headers, &asked.bytes)?;
    let policy = options["propagationPolicy"].as_str().or(asked.query.get("propagationPolicy"));
    let propagation = match policy {
        Some("Orphan") => Propagation::Orphan,
        Some("Foreground") => Propagation::Foreground,
        Some(other) if other != "Background" => {
            let known = ["Foreground", "Background", "Orphan"];
            return Err(unsupported_value(asked, "propagationPolicy", other, &known));
        }
        _ if options["orphanDependents"] == true => Propagation::Orphan,
        _ => Propagation::Background,
    };
    let dry = options["dryRun"].as_array().is_some_and(|values| !values.is_empty());
    let grace = options["gracePeriodSeconds"].as_u64();
    let grace = grace.or(asked.query.number("gracePeriodSeconds").map_err(super::read::bad)?);
    let precondition = |field: &str| options["preconditions"][field].as_str();
    Ok(Deletion {
        resource: asked.target.resource,
        namespace: asked.target.namespace_text().to_owned(),
        name: name.to_owned(),
        uid: precondition("uid").map(|uid| Uid(uid.to_owned())),
        unchanged_since: precondition("resourceVersion").map(index_of_version),
        propagation,
        grace: grace.map(Millis::from_secs),
        dry_run: dry || is_dry(asked)?,
    })
}

pub(super) async fn delete(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    let (info, name) = (asked.target.info(), &*asked.target.name);
    let deletion = deletion(asked, name)?;
    let before = match DELETED_ARE_SHOWN.contains(&info.plural) {
        true => named(context, asked, name).await?,
        false => None,
    };
    let deleted = match context.writer.delete(None, &deletion).await {
        Ok(uid) => uid,
        Err(error) => {
            return Err(only_a_replica(context, asked, &error, "deleted")
                .await?
                .unwrap_or_else(|| refused(info, name, error)));
        }
    };
    if !deletion.dry_run {
        // What has its name now may be another one: a runtime that comes with Muster is there again.
        let left = named(context, asked, name).await?;
        if let Some(held) = left.filter(|left| uid(&left.object) == deleted.0) {
            return Ok(answer::json(200, &held.object));
        }
    }
    let gone = before.filter(|before| uid(&before.object) == deleted.0);
    let gone = gone.map(|before| (*before.object).clone());
    Ok(answer::json(200, &gone.unwrap_or_else(|| answer::deleted(info, name, &deleted.0))))
}

/// Deletes what a list would show, except for what comes with Muster and for replicas. What is gone meanwhile is gone.
pub(super) async fn delete_all(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    let info = asked.target.info();
    let mut gone = Vec::new();
    for ((_, namespace, name), entry) in matching(context, asked).await? {
        if entry.replica.is_some() {
            continue;
        }
        let uid = Some(Uid(uid(&entry.object).to_owned()));
        let deletion = Deletion { namespace, uid, ..deletion(asked, &name)? };
        match context.writer.delete(None, &deletion).await {
            Ok(_) => gone.push(entry.object),
            Err(WriteError::Refused(refusals))
                if refusals.values().all(|one| {
                    matches!(one, Refusal::NotFound | Refusal::Shipped | Refusal::OtherUid { .. })
                }) => {}
            Err(error) => return Err(refused(info, &name, error)),
        }
    }
    Ok(deleted_all(asked.target.resource, gone.into_iter()))
}

/// Why something cannot be done to the pod of a replica, if that is why it was not found.
async fn only_a_replica(
    context: &RestContext,
    asked: &ResourceRequest,
    error: &WriteError,
    what: &str,
) -> Result<Option<ApiStatus>, ApiStatus> {
    let is_missing = matches!(error, WriteError::Refused(all) if all.values().all(|one| matches!(one, Refusal::NotFound)));
    if !is_missing || asked.target.source() != Source::Pods {
        return Ok(None);
    }
    let (info, name) = (asked.target.info(), &*asked.target.name);
    let Some(pod) = named(context, asked, name).await? else { return Ok(None) };
    Ok(Some(replica_refusal(info, name, &pod.object, what)))
}

fn replica_refusal(info: &ResourceInfo, name: &str, pod: &Value, what: &str) -> ApiStatus {
    let owner = &pod["metadata"]["ownerReferences"][0];
    let kind = owner["kind"].as_str().unwrap_or("a job");
    let owner = owner["name"].as_str().unwrap_or_default();
    let instead = match what {
        "deleted" => "whose gang lives and dies together: delete that, or suspend it",
        _ => "and is shown as its job says: change that, for instance its labels",
    };
    let message = format!("pod {name:?} is a replica of {kind} {owner}, {instead}");
    ApiStatus::new(StatusReason::MethodNotAllowed, message).about(info, name)
}
