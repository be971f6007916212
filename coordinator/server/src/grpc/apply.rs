//! The `Apply` call: writes all objects of a manifest atomically.

use muster_apiserver::{
    AccessRequest, Caller, Change, MUSTER_MANAGER, Outcome, Refusal, UnknownFields, Write,
    WriteError, WriteOptions, Writer, WrittenObject, audit, status_of, with_code,
};
use muster_kinds::{Document, Hint, Rejection, Resource, parse_documents};
use muster_model::{
    ErrorCode, FieldError, JobKey, JobKind, JobName, Namespace, ObjectKey, ObjectMeta, Problem,
    Reason, RequestId, Uid,
};
use muster_proto::v1 as wire;
use muster_proto::v1::applied::Outcome as Applied;
use tonic::{Code, Status};

/// Applies a request's manifests.
pub(super) async fn apply(
    writer: &Writer,
    caller: &Caller,
    request: wire::ApplyRequest,
) -> Result<wire::ApplyReply, Status> {
    let id = request_id(&request.request_id)?;
    let documents = parse_documents(&request.manifest).map_err(|error| {
        with_code(
            Code::InvalidArgument,
            ErrorCode::UNREADABLE_MANIFEST,
            format!("the manifest cannot be read: {error}"),
        )
    })?;

    if documents.is_empty() {
        let message = "the manifest is empty: it has no document with a kind";
        return Err(with_code(Code::InvalidArgument, ErrorCode::UNREADABLE_MANIFEST, message));
    }

    let namespace = namespace(&request.namespace)?;
    let mut options = WriteOptions {
        dry_run: request.dry_run,
        unknown_fields: UnknownFields::RefuseTypos,
        submit_dir: request.submit_dir.clone(),
        virtual_environment: request.virtual_environment.clone(),
        folder: request.folder.clone(),
        replaces: (!request.replaces_run.is_empty()).then(|| Uid(request.replaces_run.clone())),
        ..WriteOptions::by(caller, MUSTER_MANAGER)
    };

    // `sources[i]` is the document that `writes[i]` comes from.
    let mut writes = Vec::new();
    let mut sources = Vec::new();
    let mut refused = Vec::new();
    for (index, document) in documents.iter().enumerate() {
        match Resource::of_manifest(&document.value) {
            Ok(resource) => {
                let write = write(resource, document.value.clone(), &namespace, &request);
                // Authorize before any lookup, so that a refusal does not reveal which
                // objects exist.
                authorize_write(caller, &write, document)?;
                if options.replaces.is_some() && resource.is_job() {
                    authorize(caller, "delete", &write, document)?;
                }
                writes.push(write);
                sources.push(document);
            }
            Err(kind) => {
                // Also report what would be refused once the version is corrected.
                if let Hint::Version(resource) = kind.hint
                    && kind.api_version.split('/').next() == Some(resource.info().group)
                {
                    let mut corrected = document.value.clone();
                    corrected["apiVersion"] = resource.info().api_version().into();
                    let write = write(resource, corrected, &namespace, &request);
                    if authorize_write(caller, &write, document).is_ok() {
                        writes.push(write);
                        sources.push(document);
                    }
                }
                let refusal = Refusal::from(Rejection::from(kind));
                refused.push((index, refusal_of(document, None, &refusal, &sources)));
            }
        }
    }

    // After a refusal the remaining documents are only validated, so that all errors are reported
    // at once.
    options.dry_run |= !refused.is_empty();
    match writer.write(id, &writes, &options).await {
        Ok(done) if refused.is_empty() => {
            let applied = done.written.into_iter().map(applied).collect();
            return Ok(wire::ApplyReply { applied, refused: Vec::new() });
        }
        Ok(_) => {}
        Err(WriteError::Refused(refusals)) => {
            for (index, refusal) in &refusals {
                let document = sources[*index];
                let write = &writes[*index];
                let order =
                    documents.iter().position(|candidate| std::ptr::eq(candidate, document));
                let refusal = refusal_of(document, Some(write), refusal, &sources);
                refused.push((order.unwrap_or(*index), refusal));
            }
        }
        Err(WriteError::Driver(error)) => return Err(status_of(&error)),
        Err(WriteError::Contended) => {
            let message = "the objects keep being modified concurrently; try again";
            return Err(with_code(Code::Aborted, ErrorCode::CONFLICT, message));
        }
    }

    refused.sort_by_key(|(index, _)| *index);
    let refused: Vec<_> = refused.into_iter().map(|(_, refusal)| refusal).collect();
    audit::refused(refused.first().map_or("", |first| first.code.as_str()));
    Ok(wire::ApplyReply { applied: Vec::new(), refused })
}

fn write(
    resource: Resource,
    object: serde_json::Value,
    namespace: &Namespace,
    request: &wire::ApplyRequest,
) -> Write {
    let change = if request.create_only {
        Change::Create(object)
    } else if request.replace {
        Change::Replace(object)
    } else {
        // A manifest applied with `muster` takes ownership of every field that it sets.
        Change::Apply { config: object, force: true, allow_create: !request.update_only }
    };
    Write { resource, namespace: namespace.clone(), name: String::new(), change }
}

fn authorize_write(caller: &Caller, write: &Write, document: &Document) -> Result<(), Status> {
    let verb = if matches!(write.change, Change::Create(_)) { "create" } else { "patch" };
    authorize(caller, verb, write, document)
}

fn authorize(
    caller: &Caller,
    verb: &'static str,
    write: &Write,
    document: &Document,
) -> Result<(), Status> {
    let named = document.value.namespace().and_then(|name| Namespace::new(name).ok());
    let is_namespaced = write.resource.info().namespaced;
    let namespace = named.as_ref().unwrap_or(&write.namespace);
    let access = AccessRequest {
        name: document.value.name(),
        ..AccessRequest::new(verb, write.resource, is_namespaced.then_some(namespace))
    };
    access.require(caller)
}

/// Parses a client's request id: 16 bytes, or empty if the client does not retry.
pub(crate) fn request_id(bytes: &[u8]) -> Result<Option<RequestId>, Status> {
    match <[u8; 16]>::try_from(bytes) {
        Ok(bytes) => Ok(Some(RequestId::from_u128(u128::from_be_bytes(bytes)))),
        Err(_) if bytes.is_empty() => Ok(None),
        Err(_) => Err(Status::invalid_argument("request_id must have 16 bytes")),
    }
}

/// Parses the namespace of a request. An empty string means the default namespace.
pub(super) fn namespace(text: &str) -> Result<Namespace, Status> {
    if text.is_empty() {
        return Ok(Namespace::default_namespace());
    }
    Namespace::new(text).map_err(|error| {
        with_code(Code::InvalidArgument, ErrorCode::INVALID_MANIFEST, format!("namespace: {error}"))
    })
}

fn applied(written: WrittenObject) -> wire::Applied {
    let WrittenObject { resource, namespace, name, uid, outcome, warnings, .. } = written;
    let kind = resource.info().kind.to_owned();
    let outcome = match outcome {
        Outcome::Created => Applied::Created,
        Outcome::Configured => Applied::Configured,
        Outcome::Unchanged => Applied::Unchanged,
    };
    wire::Applied {
        r#ref: Some(wire::Ref { kind, namespace, name, uid: uid.to_string() }),
        outcome: outcome.into(),
        warnings,
    }
}

/// Builds the wire form of a refusal. Its object reference carries the uid of the conflicting
/// object, if there is one.
fn refusal_of(
    document: &Document,
    write: Option<&Write>,
    refusal: &Refusal,
    sources: &[&Document],
) -> wire::Refused {
    let document = document.describe();
    let mut fields = Vec::new();
    let (code, message) = match refusal {
        Refusal::Rejected(rejection) => {
            if let Rejection::Invalid { errors, .. } | Rejection::Immutable { errors, .. } =
                rejection
            {
                fields = errors.iter().map(field_problem).collect();
            }
            let code = match rejection {
                Rejection::Kind(_) => ErrorCode::UNKNOWN_KIND,
                Rejection::Invalid { .. } => ErrorCode::INVALID_MANIFEST,
                Rejection::Immutable { .. } => ErrorCode::IMMUTABLE_FIELD,
            };
            (code, refusal.to_string())
        }
        Refusal::Duplicate { first } => {
            let first = sources[*first].describe();
            let message = format!("{first} defines the same object; give one of them another name");
            (ErrorCode::INVALID_MANIFEST, message)
        }
        Refusal::Unreadable(message) => (ErrorCode::UNREADABLE_MANIFEST, message.clone()),
        Refusal::OverLimit(message) => (ErrorCode::QUOTA_EXCEEDED, message.clone()),
        other => match write.and_then(|write| reason(write, other)) {
            Some(reason) => (reason.code(), reason.to_string()),
            None => (ErrorCode::INVALID_MANIFEST, other.to_string()),
        },
    };

    let uid = match refusal {
        Refusal::Exists { uid } | Refusal::BeingDeleted { uid } => Some(uid),
        Refusal::UidMismatch { actual: is, .. } => Some(is),
        _ => None,
    };

    let object = write.map(|write| {
        let (namespace, name) = write.namespace_and_name();
        wire::Ref {
            kind: write.resource.info().kind.to_owned(),
            namespace: if write.resource.info().namespaced {
                namespace.into()
            } else {
                String::new()
            },
            name: name.unwrap_or_default().to_owned(),
            uid: uid.map(ToString::to_string).unwrap_or_default(),
        }
    });

    wire::Refused { document, code: code.to_string(), message, fields, r#ref: object }
}

/// Maps a refusal to its stable reason, if it has one.
fn reason(write: &Write, refusal: &Refusal) -> Option<Reason> {
    let (namespace, name) = write.namespace_and_name();
    let info = write.resource.info();
    let name = name?;
    let job = write.resource.is_job().then(|| {
        Some(JobKey {
            namespace: Namespace::new(namespace).ok()?,
            kind: JobKind(info.kind.to_owned()),
            name: JobName::new(name).ok()?,
        })
    });

    let object = ObjectKey {
        resource: info.qualified(),
        namespace: if info.namespaced { namespace.to_owned() } else { String::new() },
        name: name.to_owned(),
    };

    Some(match (refusal, job.flatten()) {
        (Refusal::Exists { .. }, Some(job)) => Reason::AlreadyExists { job },
        (Refusal::Exists { .. }, None) => Reason::ObjectExists { object },
        (Refusal::BeingDeleted { .. }, Some(job)) => Reason::BeingDeleted { job },
        (Refusal::NotFound, Some(job)) => Reason::JobNotFound { job },
        (Refusal::NotFound, None) => Reason::ObjectNotFound { object },
        (Refusal::UidMismatch { .. } | Refusal::Modified | Refusal::VersionMismatch, Some(job)) => {
            Reason::Conflict { job, reason: refusal.to_string() }
        }
        (Refusal::UidMismatch { .. } | Refusal::Modified | Refusal::VersionMismatch, None) => {
            Reason::StalePlan { reason: format!("{object}: {refusal}") }
        }
        _ => return None,
    })
}

fn field_problem(error: &FieldError) -> wire::FieldProblem {
    let problem = match error.problem {
        Problem::Required => "Required",
        Problem::Invalid { .. } => "Invalid",
        Problem::WrongType { .. } => "WrongType",
        Problem::NotSupported { .. } => "NotSupported",
        Problem::Forbidden | Problem::Immutable => "Forbidden",
        Problem::Duplicate { .. } => "Duplicate",
        Problem::TooLong { .. } => "TooLong",
        Problem::Unknown => "Unknown",
    };
    wire::FieldProblem {
        path: error.path.to_string(),
        problem: problem.into(),
        description: error.description(),
        message: error.to_string(),
    }
}
