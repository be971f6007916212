//! POST, PUT, PATCH and DELETE: converts requests to writes, and their results to responses.

use std::sync::Arc;

use axum::http::header;
use muster_apimachinery::{ApiStatus, Cause, ResourceInfo, StatusReason};
use muster_kinds::Source;
use muster_model::{MetaField, Millis, Namespace, ObjectMeta, Uid};
use serde_json::{Value, json};

use super::body;
use super::context::{ResourceRequest, RestContext};
use super::read::{
    deleted_list_response, find_entry, find_entry_at, matching_entries, unsupported_value,
};
use super::response::{self, HttpResponse, warn};
use super::write_status::write_error_status;
use crate::audit;
use crate::objects::index_of_version;
use crate::write::{
    Change, Deletion, Outcome, Patch, Propagation, Refusal, UnknownFields, Write, WriteError,
    WriteOptions, object_at,
};

/// The content type of server-side apply.
const APPLY_PATCH: &str = "application/apply-patch+yaml";

/// Deleting an object of these resources returns the object instead of a `Status`.
const RETURNS_DELETED_OBJECT: [&str; 4] =
    ["persistentvolumeclaims", "pods", "resourcequotas", "serviceaccounts"];

/// Returns whether the request is a dry run.
pub(super) fn is_dry_run(request: &ResourceRequest) -> Result<bool, ApiStatus> {
    match request.query.get("dryRun") {
        None => Ok(false),
        Some("All") => {
            audit::dry_run();
            Ok(true)
        }
        Some(other) => Err(unsupported_value(request, "dryRun", other, &["All"])),
    }
}

/// Checks or fills in the kind and API version of a subresource's body, such as an `Eviction`.
pub(super) fn expect_kind(
    mut object: Value,
    api_version: &str,
    kind: &str,
) -> Result<Value, ApiStatus> {
    if object.is_null() {
        object = json!({});
    }
    let is_unset_or =
        |field: &str, expected: &str| object[field].is_null() || object[field] == expected;
    if !object.is_object() || !is_unset_or("kind", kind) || !is_unset_or("apiVersion", api_version)
    {
        return Err(ApiStatus::bad_request(format!("the body must be a {kind} of {api_version}")));
    }
    object["kind"] = kind.into();
    object["apiVersion"] = api_version.into();
    Ok(object)
}

/// Checks a submitted object against the request path, and fills in a missing kind and API version.
fn check_against_path(request: &ResourceRequest, mut object: Value) -> Result<Value, ApiStatus> {
    let info = request.target.info();
    if !object.is_object() || !(object.metadata().is_null() || object.metadata().is_object()) {
        return Err(ApiStatus::bad_request(format!("the body must be a {}", info.kind)));
    }

    for (field, expected) in [("apiVersion", info.api_version()), ("kind", info.kind.to_owned())] {
        match object.get(field).and_then(Value::as_str).unwrap_or_default() {
            "" => object[field] = expected.into(),
            same if same == expected => {}
            other => {
                return Err(ApiStatus::bad_request(format!(
                    "the {field} in the data ({other}) does not match the {field} of the path \
                     ({expected})"
                )));
            }
        }
    }

    let namespace = request.target.namespace_text();
    match object.namespace().unwrap_or_default() {
        "" => {}
        same if same == namespace => {}
        other => {
            return Err(ApiStatus::bad_request(format!(
                "the namespace of the provided object ({other}) does not match the namespace of \
                 the request ({namespace})"
            )));
        }
    }

    Ok(object)
}

/// Reads the write options of a request.
fn options(request: &ResourceRequest) -> Result<WriteOptions, ApiStatus> {
    let user_agent =
        request.headers.get(header::USER_AGENT).and_then(|user_agent| user_agent.to_str().ok());
    let user_agent =
        user_agent.and_then(|user_agent| user_agent.split('/').next()).unwrap_or("unknown");
    let unknown_fields = match request.query.get("fieldValidation") {
        None | Some("Warn") => UnknownFields::Warn,
        Some("Ignore") => UnknownFields::Ignore,
        Some("Strict") => UnknownFields::Refuse,
        Some(other) => {
            let supported = ["Ignore", "Strict", "Warn"];
            return Err(unsupported_value(request, "fieldValidation", other, &supported));
        }
    };
    Ok(WriteOptions {
        dry_run: is_dry_run(request)?,
        unknown_fields,
        ..WriteOptions::by(&request.caller, request.query.get("fieldManager").unwrap_or(user_agent))
    })
}

/// Decodes the object in the request body. Strict validation also rejects duplicate JSON fields,
/// which only the YAML parser detects.
fn body_object(request: &ResourceRequest) -> Result<Value, ApiStatus> {
    let object = body::object(&request.headers, &request.bytes)?;
    let is_strict = request.query.get("fieldValidation") == Some("Strict");
    if is_strict && body::media_type(&request.headers) == "application/json" {
        body::yaml(&request.bytes)?;
    }
    check_against_path(request, object)
}

pub(super) async fn create(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let object = body_object(request)?;
    if !object.resource_version().is_empty() {
        return Err(ApiStatus::bad_request(
            "resourceVersion should not be set on objects to be created",
        ));
    }
    write(context, request, Change::Create(object)).await
}

pub(super) async fn replace(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let object = body_object(request)?;
    write(context, request, Change::Replace(object)).await
}

pub(super) async fn patch(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let kind = body::media_type(&request.headers);
    let is_builtin = request.target.info().is_builtin();
    let patch = match &*kind {
        APPLY_PATCH => return write(context, request, apply_change(request)?).await,
        "application/merge-patch+json" => {
            let patch = body::json(&request.bytes)?;
            if !patch.is_object() {
                let message = "the patch cannot be applied: a merge patch is a JSON object";
                return Err(ApiStatus::bad_request(message));
            }
            Patch::Merge(patch)
        }
        "application/json-patch+json" => Patch::Json(body::json(&request.bytes)?),
        "application/strategic-merge-patch+json" if is_builtin => {
            Patch::Strategic(body::json(&request.bytes)?)
        }
        other => {
            let mut accepted =
                vec!["application/json-patch+json", "application/merge-patch+json", APPLY_PATCH];
            if is_builtin {
                accepted.push("application/strategic-merge-patch+json");
            }
            return Err(body::unsupported(other, &accepted));
        }
    };

    write(context, request, Change::Patch(patch)).await
}

/// Reads a server-side apply request.
fn apply_change(request: &ResourceRequest) -> Result<Change, ApiStatus> {
    if request.query.get("fieldManager").is_none() {
        let message = "Required value: is required for apply patch".into();
        let reason = "FieldValueRequired".into();
        let cause = Cause { reason, message, field: "fieldManager".into() };
        return Err(ApiStatus::invalid(request.target.info(), &request.target.name, vec![cause]));
    }
    let config = check_against_path(request, body::yaml(&request.bytes)?)?;
    if config.meta(MetaField::ManagedFields).as_array().is_some_and(|fields| !fields.is_empty()) {
        return Err(ApiStatus::bad_request("metadata.managedFields must be nil"));
    }
    Ok(Change::Apply { config, force: request.query.flag("force"), allow_create: true })
}

/// Performs a write, and responds with the resulting object.
pub(super) async fn write(
    context: &RestContext,
    request: &ResourceRequest,
    change: Change,
) -> Result<HttpResponse, ApiStatus> {
    let target = &request.target;
    let info = request.target.info();
    let options = options(request)?;
    let write = Write {
        resource: target.resource,
        namespace: target.namespace.clone().unwrap_or_else(Namespace::default_namespace),
        name: target.name.clone(),
        change,
    };

    let name = write.namespace_and_name().1.unwrap_or_default().to_owned();
    let key = (target.resource.collection(), target.namespace_text().into(), target.name.clone());
    // A request to a collection creates an object, which has no earlier version.
    let before = if target.name.is_empty() {
        None
    } else {
        context.feed.peek(|history| history.find(&key).map(|entry| entry.object))
    };
    let result = match context.writer.write(None, &[write], &options).await {
        Ok(result) => result,
        Err(error) => {
            return Err(explain_replica_error(context, request, &error, "changed")
                .await?
                .unwrap_or_else(|| write_error_status(info, &name, error)));
        }
    };

    let Some(written) = result.written.first() else {
        return Err(ApiStatus::new(StatusReason::InternalError, "nothing was written"));
    };

    let name = &written.name;
    // A dry run has no applied index to wait for.
    let current = if options.dry_run {
        find_entry(context, request, name).await?
    } else {
        find_entry_at(context, request, name, result.state.applied()).await?
    };

    let current = current.map(|entry| entry.object);
    let object = if options.dry_run {
        let cluster = context.writer.cluster();
        let mut object =
            object_at(&result.state, cluster, target.resource, target.namespace_text(), name)
                .unwrap_or_default();
        // A dry run reports the version of the object that it would replace.
        match current {
            Some(current) if object.metadata().is_object() => {
                let version = current.meta(MetaField::ResourceVersion).clone();
                object.set_meta(MetaField::ResourceVersion, version);
            }
            _ => drop(object.remove_meta(MetaField::ResourceVersion)),
        }
        Arc::new(object)
    } else {
        // An object that was being deleted disappears when its last finalizer is removed.
        current
            .or_else(|| before.flatten().map(without_finalizers))
            .unwrap_or_else(|| Arc::new(response::deleted(info, name, &written.uid.0)))
    };

    let code = if written.outcome == Outcome::Created { 201 } else { 200 };
    let mut response = response::json(code, &object);
    warn(&mut response, &written.warnings);
    Ok(response)
}

/// Returns the object without its finalizers.
fn without_finalizers(mut object: Arc<Value>) -> Arc<Value> {
    Arc::make_mut(&mut object).remove_meta(MetaField::Finalizers);
    object
}

/// Reads the deletion options from the body or the query.
fn deletion(request: &ResourceRequest, name: &str) -> Result<Deletion, ApiStatus> {
    let options = body::object(&request.headers, &request.bytes)?;
    let policy = options["propagationPolicy"].as_str().or(request.query.get("propagationPolicy"));
    let propagation = match policy {
        Some("Orphan") => Propagation::Orphan,
        Some("Foreground") => Propagation::Foreground,
        Some(other) if other != "Background" => {
            let supported = ["Foreground", "Background", "Orphan"];
            return Err(unsupported_value(request, "propagationPolicy", other, &supported));
        }
        _ if options["orphanDependents"] == true => Propagation::Orphan,
        _ => Propagation::Background,
    };
    let dry_run = options["dryRun"].as_array().is_some_and(|values| !values.is_empty());
    let grace = options["gracePeriodSeconds"].as_u64();
    let grace =
        grace.or(request.query.number("gracePeriodSeconds").map_err(super::read::bad_request)?);
    let precondition = |field: &str| options["preconditions"][field].as_str();
    Ok(Deletion {
        resource: request.target.resource,
        namespace: request.target.namespace_text().to_owned(),
        name: name.to_owned(),
        uid: precondition("uid").map(|uid| Uid(uid.to_owned())),
        unchanged_since: precondition("resourceVersion").map(index_of_version),
        propagation,
        grace: grace.map(Millis::from_secs),
        dry_run: dry_run || is_dry_run(request)?,
    })
}

pub(super) async fn delete(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let info = request.target.info();
    let name = &*request.target.name;
    let deletion = deletion(request, name)?;
    let before = if RETURNS_DELETED_OBJECT.contains(&info.plural) {
        find_entry(context, request, name).await?
    } else {
        None
    };

    let deleted = match context.writer.delete(None, &deletion).await {
        Ok(uid) => uid,
        Err(error) => {
            return Err(explain_replica_error(context, request, &error, "deleted")
                .await?
                .unwrap_or_else(|| write_error_status(info, name, error)));
        }
    };

    if !deletion.dry_run {
        // Compare uids, because a built-in runtime of the same name may have reappeared.
        let remaining = find_entry(context, request, name).await?;
        if let Some(terminating) = remaining.filter(|remaining| remaining.object.uid() == deleted.0)
        {
            return Ok(response::json(200, &terminating.object));
        }
    }

    let last_version = before.filter(|before| before.object.uid() == deleted.0);
    let last_version = last_version.map(|before| (*before.object).clone());
    Ok(response::json(
        200,
        &last_version.unwrap_or_else(|| response::deleted(info, name, &deleted.0)),
    ))
}

/// Deletes the objects that match the request, except for built-in objects and the pods of
/// replicas. Objects that have disappeared in the meantime are skipped.
pub(super) async fn delete_all(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let info = request.target.info();
    let mut deleted = Vec::new();
    for ((_, namespace, name), entry) in matching_entries(context, request).await? {
        if entry.replica.is_some() {
            continue;
        }
        let uid = Some(Uid(entry.object.uid().to_owned()));
        let deletion = Deletion { namespace, uid, ..deletion(request, &name)? };
        match context.writer.delete(None, &deletion).await {
            Ok(_) => deleted.push(entry.object),
            Err(WriteError::Refused(refusals))
                if refusals.values().all(|refusal| {
                    matches!(
                        refusal,
                        Refusal::NotFound | Refusal::Shipped | Refusal::UidMismatch { .. }
                    )
                }) => {}
            Err(error) => return Err(write_error_status(info, &name, error)),
        }
    }
    Ok(deleted_list_response(request.target.resource, deleted))
}

/// Returns a more helpful error if a write failed with `NotFound` because its target is the pod of
/// a replica.
async fn explain_replica_error(
    context: &RestContext,
    request: &ResourceRequest,
    error: &WriteError,
    operation: &str,
) -> Result<Option<ApiStatus>, ApiStatus> {
    let is_missing = match error {
        WriteError::Refused(refusals) => {
            refusals.values().all(|refusal| matches!(refusal, Refusal::NotFound))
        }
        _ => false,
    };
    if !is_missing || request.target.source() != Source::Pods {
        return Ok(None);
    }
    let info = request.target.info();
    let name = &*request.target.name;
    let Some(pod) = find_entry(context, request, name).await? else { return Ok(None) };
    Ok(Some(replica_refusal(info, name, &pod.object, operation)))
}

/// Builds the error for an attempt to change or delete the pod of a replica.
fn replica_refusal(info: &ResourceInfo, name: &str, pod: &Value, operation: &str) -> ApiStatus {
    let (kind, owner) = pod.owner().map_or(("a job", ""), |owner| (owner.kind, owner.name));
    let advice = match operation {
        "deleted" => "whose pods start and stop together: delete or suspend the job instead",
        _ => "and is derived from it: change the job instead, for example its labels",
    };
    let message = format!("pod {name:?} is a replica of {kind} {owner}, {advice}");
    ApiStatus::new(StatusReason::MethodNotAllowed, message).about(info, name)
}
