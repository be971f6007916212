//! Delete: an object by type and name.

use muster_apiserver::{Caller, Deletion, Propagation, Refusal, WriteError, status_of, with_code};
use muster_kinds::{Resource, Source};
use muster_model::{ErrorCode, Millis};
use muster_proto::v1 as wire;
use tonic::{Code, Status};

use super::api::ApiContext;
use super::apply::{namespace, request_id};
use super::objects::Type;

pub(super) async fn delete(
    context: &ApiContext,
    caller: &Caller,
    request: wire::DeleteRequest,
) -> Result<wire::DeleteReply, Status> {
    let wanted = Type::named(&request.kind)?;
    let place = namespace(&request.namespace)?;
    wanted.may(caller, "delete", &request.name, Some(&place))?;
    let id = request_id(&request.request_id)?;
    if let Some(id) = id
        && context.read(|state| state.tables().requests.get(&id).is_some()).await?
    {
        // It was done before, and the answer was lost; the object may be gone by now.
        let (kind, namespace, name) = (request.kind, request.namespace, request.name);
        let reference = wire::Ref { kind, namespace, name, ..wire::Ref::default() };
        return Ok(wire::DeleteReply { r#ref: Some(reference) });
    }
    let resource = match wanted {
        Type::One(resource) if resource.source() != Source::Jobs => resource,
        // Of several kinds, the one that has a job of this name.
        _ => {
            let (_, key) = context.find(&request.kind, &request.namespace, &request.name).await?;
            let found = Resource::all().find(|one| one.is_job() && one.info().kind == key.kind.0);
            found.ok_or_else(|| Status::internal("a job is of no registered kind"))?
        }
    };
    if resource.source() == Source::Nodes {
        let message = "nodes are not deleted; for a machine that is gone for good there is `muster nodes remove`";
        return Err(with_code(Code::FailedPrecondition, ErrorCode::IMMUTABLE_FIELD, message));
    }
    let info = resource.info();
    let deletion = Deletion {
        resource,
        namespace: if info.namespaced { place.to_string() } else { String::new() },
        name: request.name,
        uid: None,
        unchanged_since: None,
        propagation: if request.orphan { Propagation::Orphan } else { Propagation::Background },
        grace: request.grace_seconds.map(Millis::from_secs),
        dry_run: false,
    };
    let uid =
        context.writer.delete(id, &deletion).await.map_err(|error| refused(&deletion, error))?;
    let Deletion { namespace, name, .. } = deletion;
    let reference = wire::Ref { kind: info.kind.to_owned(), namespace, name, uid: uid.to_string() };
    Ok(wire::DeleteReply { r#ref: Some(reference) })
}

fn refused(deletion: &Deletion, error: WriteError) -> Status {
    let refusal = match error {
        WriteError::Driver(error) => return status_of(&error),
        WriteError::Contended => {
            let message =
                "what it owns was changed again and again by somebody else; try once more";
            return with_code(Code::Aborted, ErrorCode::CONFLICT, message);
        }
        WriteError::Refused(refusals) => refusals.into_values().next(),
    };
    let what = format!("{} {}", deletion.resource.info().singular, deletion.name);
    match refusal {
        Some(Refusal::NotFound) => {
            with_code(Code::NotFound, ErrorCode::NOT_FOUND, format!("{what} not found"))
        }
        Some(other) => with_code(
            Code::FailedPrecondition,
            ErrorCode::IMMUTABLE_FIELD,
            format!("{what}: {other}"),
        ),
        None => Status::internal("refused without a reason"),
    }
}
