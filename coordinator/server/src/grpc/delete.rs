//! The `Delete` call: deletes an object by type and name.

use muster_apiserver::{
    Caller, Deletion, Propagation, Refusal, WriteError, audit, job_ref, status_of, with_code,
};
use muster_kinds::models::Catalog;
use muster_kinds::{Resource, Source};
use muster_model::{ErrorCode, Millis, RequestId, Uid};
use muster_proto::v1 as wire;
use muster_state::Body;
use tonic::{Code, Status};

use super::api::ApiContext;
use super::apply::{namespace, request_id};
use super::objects::ObjectType;

pub(super) async fn delete(
    context: &ApiContext,
    caller: &Caller,
    request: wire::DeleteRequest,
) -> Result<wire::DeleteReply, Status> {
    let object_type = ObjectType::named(&request.kind)?;
    let target_namespace = namespace(&request.namespace)?;
    object_type.authorize(caller, "delete", &request.name, Some(&target_namespace))?;
    let id = request_id(&request.request_id)?;
    if let Some(id) = id
        && context.read(|state| state.tables().requests.get(&id).is_some()).await?
    {
        // This is a retry of a request that has already been applied, so the object may no
        // longer exist.
        let kind = request.kind;
        let namespace = request.namespace;
        let name = request.name;
        let reference = wire::Ref { kind, namespace, name, ..wire::Ref::default() };
        return Ok(wire::DeleteReply { r#ref: Some(reference) });
    }

    if request.keep_run {
        return keep_run(context, id, request).await;
    }

    let resource = match object_type {
        ObjectType::One(resource) if resource.source() != Source::Jobs => resource,
        // Find the kind that has a job of this name.
        _ => {
            let (_, key) = context.find(&request.kind, &request.namespace, &request.name).await?;
            let found = Resource::all()
                .find(|resource| resource.is_job() && resource.info().kind == key.kind.0);
            found.ok_or_else(|| Status::internal("a job is of no registered kind"))?
        }
    };

    if resource.source() == Source::Nodes {
        let message = "nodes are not deleted; use `muster nodes remove` for a machine that is \
            permanently gone";
        return Err(with_code(Code::FailedPrecondition, ErrorCode::IMMUTABLE_FIELD, message));
    }

    if resource.source() == Source::Workloads {
        let message = "a Workload only shows a job; delete the job instead";
        return Err(with_code(Code::FailedPrecondition, ErrorCode::IMMUTABLE_FIELD, message));
    }

    let info = resource.info();
    if let Some(catalog) = Catalog::of_resource(&info.qualified()) {
        return Err(with_code(
            Code::FailedPrecondition,
            ErrorCode::MODEL_REFUSED,
            catalog.read_only_advice(),
        ));
    }

    let deletion = Deletion {
        resource,
        namespace: if info.namespaced { target_namespace.to_string() } else { String::new() },
        name: request.name,
        uid: (!request.uid.is_empty()).then_some(Uid(request.uid)),
        unchanged_since: None,
        propagation: if request.orphan { Propagation::Orphan } else { Propagation::Background },
        grace: request.grace_seconds.map(Millis::from_secs),
        dry_run: false,
    };

    let uid = match context.writer.delete(id, &deletion).await {
        Ok(uid) => uid,
        Err(error) if is_replica(context, &deletion, &error).await => {
            let message = format!(
                "pod {} is a replica of a job, whose pods start and stop together: delete or \
                 suspend the job instead",
                deletion.name
            );
            return Err(with_code(Code::FailedPrecondition, ErrorCode::IMMUTABLE_FIELD, message));
        }
        Err(error) => return Err(error_status(&deletion, error)),
    };

    let Deletion { namespace, name, .. } = deletion;
    let reference = wire::Ref { kind: info.kind.to_owned(), namespace, name, uid: uid.to_string() };
    Ok(wire::DeleteReply { r#ref: Some(reference) })
}

/// Frees the name of a job, which stays as an earlier run.
async fn keep_run(
    context: &ApiContext,
    id: Option<RequestId>,
    request: wire::DeleteRequest,
) -> Result<wire::DeleteReply, Status> {
    let (job, key) = context.find(&request.kind, &request.namespace, &request.name).await?;
    audit::object("jobs", key.namespace.as_str(), key.name.as_str());
    audit::detail("kept as an earlier run");

    let uid = context.read(|state| state.job(job).map(|job| job.uid.clone())).await?;
    let Some(uid) = uid.filter(|uid| request.uid.is_empty() || uid.0 == request.uid) else {
        return Err(with_code(Code::NotFound, ErrorCode::NOT_FOUND, format!("{key} not found")));
    };
    context.driver.submit(id, Body::KeepRun(job)).await.map_err(|error| status_of(&error))?;
    Ok(wire::DeleteReply { r#ref: Some(job_ref(&key, &uid)) })
}

/// Whether a deletion has found nothing because the pod is only shown for a replica of a job.
async fn is_replica(context: &ApiContext, deletion: &Deletion, error: &WriteError) -> bool {
    let WriteError::Refused(refusals) = error else { return false };
    let is_missing = refusals.values().all(|refusal| matches!(refusal, Refusal::NotFound));
    if !is_missing || deletion.resource.source() != Source::Pods {
        return false;
    }

    let request = wire::GetRequest {
        kind: deletion.resource.info().kind.to_owned(),
        namespace: deletion.namespace.clone(),
        name: deletion.name.clone(),
    };
    context.get(request).await.is_ok()
}

fn error_status(deletion: &Deletion, error: WriteError) -> Status {
    let refusal = match error {
        WriteError::Driver(error) => return status_of(&error),
        WriteError::Contended => {
            let message = "its dependents keep being modified concurrently; try again";
            return with_code(Code::Aborted, ErrorCode::CONFLICT, message);
        }
        WriteError::Refused(refusals) => refusals.into_values().next(),
    };
    let object = format!("{} {}", deletion.resource.info().singular, deletion.name);
    match refusal {
        Some(Refusal::NotFound | Refusal::UidMismatch { .. }) => {
            with_code(Code::NotFound, ErrorCode::NOT_FOUND, format!("{object} not found"))
        }
        Some(Refusal::Unreadable(message)) => super::objects::unreadable(&message),
        Some(other) => with_code(
            Code::FailedPrecondition,
            ErrorCode::IMMUTABLE_FIELD,
            format!("{object}: {other}"),
        ),
        None => Status::internal("refused without a reason"),
    }
}
