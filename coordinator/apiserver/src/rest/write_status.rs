//! Converts write errors to `Status` objects, with the messages that Kubernetes clients match on.

use muster_apimachinery::{
    ApiStatus, Cause, FieldConflict, PatchError, ResourceInfo, StatusReason,
};
use muster_driver::DriverError;
use muster_kinds::Rejection;
use muster_model::{FieldError, Problem, Reason};

use super::response::driver_status;
use crate::write::{Refusal, WriteError};

/// Converts the error from writing the object `name` to a status.
pub fn write_error_status(info: &ResourceInfo, name: &str, error: WriteError) -> ApiStatus {
    match error {
        WriteError::Contended => ApiStatus::modified(info, name),
        WriteError::Driver(error) => commit_error_status(info, name, &error),
        WriteError::Refused(refusals) => match refusals.into_values().next() {
            Some(refusal) => refusal_status(info, name, &refusal),
            None => ApiStatus::new(StatusReason::InternalError, "refused without a reason"),
        },
    }
}

fn refusal_status(info: &ResourceInfo, name: &str, refusal: &Refusal) -> ApiStatus {
    let about = |reason, message: String| ApiStatus::new(reason, message).about(info, name);
    match refusal {
        Refusal::Rejected(Rejection::Kind(unknown)) => ApiStatus::bad_request(unknown.to_string()),
        Refusal::Rejected(
            Rejection::Invalid { errors, .. } | Rejection::Immutable { errors, .. },
        ) => ApiStatus::invalid(info, name, errors.iter().map(cause).collect()),
        Refusal::UnknownFields(unknown) => ApiStatus::bad_request(format!(
            "{kind} in version {version:?} cannot be handled as a {kind}: strict decoding error: \
             {}",
            unknown.join(", "),
            kind = info.kind,
            version = info.version,
        )),
        Refusal::Exists { .. } => ApiStatus::already_exists(info, name),
        Refusal::BeingDeleted { .. } => {
            let mut status = ApiStatus::already_exists(info, name);
            status.message = format!("object is being deleted: {}", status.message);
            status
        }
        Refusal::NotFound => ApiStatus::not_found(info, name),
        Refusal::Renamed { field: "name", to } => ApiStatus::bad_request(format!(
            "the name of the object ({to}) does not match the name on the URL ({name})"
        )),
        Refusal::Renamed { field: "namespace", .. } => ApiStatus::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ),
        Refusal::UidMismatch { expected, actual } => {
            let detail = format!(
                "Precondition failed: UID in precondition: {expected}, UID in object meta: {actual}"
            );
            ApiStatus::conflict(info, name, &detail)
        }
        Refusal::Modified => ApiStatus::modified(info, name),
        Refusal::VersionMismatch => ApiStatus::conflict(info, name, &refusal.to_string()),
        Refusal::FieldConflicts(conflicts) => conflicts_status(conflicts),
        // Clients that patch with a `test` operation check the status code.
        Refusal::Patch(PatchError::Operation(detail)) => {
            about(StatusReason::Invalid, detail.to_string())
        }
        Refusal::Renamed { .. } | Refusal::Patch(_) | Refusal::Duplicate { .. } => {
            ApiStatus::bad_request(refusal.to_string())
        }
        Refusal::Unreadable(message) => about(StatusReason::InternalError, message.clone()),
        Refusal::Shipped => {
            let message = format!("{} {name:?}: {refusal}", info.qualified());
            about(StatusReason::MethodNotAllowed, message)
        }
        Refusal::TooLarge { limit } => {
            let message = format!("{name:?} is larger than {limit} bytes");
            about(StatusReason::RequestEntityTooLarge, message)
        }
        Refusal::Forbidden(detail) | Refusal::OverLimit(detail) => {
            let message = format!("{} {name:?} is forbidden: {detail}", info.qualified());
            about(StatusReason::Forbidden, message)
        }
    }
}

/// Converts a driver error from writing the object `name` to a status.
fn commit_error_status(info: &ResourceInfo, name: &str, error: &DriverError) -> ApiStatus {
    let namespace = match error {
        DriverError::Rejected(Reason::NamespaceTerminating { namespace }) => namespace,
        DriverError::Rejected(Reason::Invalid { errors, .. }) => {
            return ApiStatus::invalid(info, name, errors.iter().map(cause).collect());
        }
        DriverError::Rejected(reason @ Reason::QuotaExceeded { .. }) => {
            let message = format!("{} {name:?} is forbidden: {reason}", info.qualified());
            return ApiStatus::new(StatusReason::Forbidden, message).about(info, name);
        }
        DriverError::Rejected(reason @ (Reason::BeingDeleted { .. } | Reason::Finished { .. })) => {
            return ApiStatus::conflict(info, name, &reason.to_string());
        }
        other => return driver_status(other),
    };
    let message = format!(
        "{} {name:?} is forbidden: unable to create new content in namespace {namespace} because \
         it is being terminated",
        info.qualified()
    );
    let mut status = ApiStatus::new(StatusReason::Forbidden, message).about(info, name);
    status.details.causes = vec![Cause {
        reason: "NamespaceTerminating".into(),
        message: format!("namespace {namespace} is being terminated"),
        field: "metadata.namespace".into(),
    }];
    status
}

/// Builds the status for server-side apply conflicts, in the format that kubectl prints.
fn conflicts_status(conflicts: &[FieldConflict]) -> ApiStatus {
    let description = match conflicts {
        [conflict] => format!("1 conflict: conflict with {}: {}", conflict.manager, conflict.field),
        many => {
            let mut description = format!("{} conflicts:", many.len());
            for group in many.chunk_by(|a, b| a.manager == b.manager) {
                description += &format!(" conflicts with {}:", group[0].manager);
                for conflict in group.iter() {
                    description += &format!("\n- {}", conflict.field);
                }
                description.push('\n');
            }
            description.trim_end().to_owned()
        }
    };
    let mut status =
        ApiStatus::new(StatusReason::Conflict, format!("Apply failed with {description}"));
    let cause = |conflict: &FieldConflict| Cause {
        reason: "FieldManagerConflict".into(),
        message: format!("conflict with {}", conflict.manager),
        field: conflict.field.clone(),
    };
    status.details.causes = conflicts.iter().map(cause).collect();
    status
}

/// Converts a field error to a cause, with the wording of
/// `k8s.io/apimachinery/pkg/util/validation/field` that clients rely on.
pub(super) fn cause(error: &FieldError) -> Cause {
    let (reason, summary) = match &error.problem {
        Problem::Required => ("FieldValueRequired", "Required value".to_owned()),
        Problem::Invalid { value } => ("FieldValueInvalid", format!("Invalid value: {value}")),
        Problem::Unknown => ("FieldValueInvalid", "Unknown field".to_owned()),
        Problem::WrongType { expected, found } => {
            ("FieldValueTypeInvalid", format!("must be {expected}, found {found}"))
        }
        Problem::NotSupported { value, supported } => {
            let quoted: Vec<String> =
                supported.iter().map(|option| format!("{option:?}")).collect();
            let quoted = quoted.join(", ");
            let summary = format!("Unsupported value: {value:?}: supported values: {quoted}");
            ("FieldValueNotSupported", summary)
        }
        Problem::Forbidden => ("FieldValueForbidden", "Forbidden".to_owned()),
        // Deployment tools look for these words before they recreate an object.
        Problem::Immutable => ("FieldValueForbidden", "Forbidden: field is immutable".to_owned()),
        Problem::Duplicate { value } => {
            ("FieldValueDuplicate", format!("Duplicate value: {value:?}"))
        }
        Problem::TooLong { limit } => {
            ("FieldValueTooLong", format!("Too long: may not be more than {limit}"))
        }
    };

    let message = match &*error.advice {
        "" => summary,
        advice => format!("{summary}: {advice}"),
    };
    Cause { reason: reason.into(), message, field: error.path.to_string() }
}

#[cfg(test)]
mod tests {
    use muster_model::FieldPath;

    use super::*;

    #[test]
    fn a_cause_says_the_field_once() {
        let path = FieldPath::root().field("spec").field("x");
        let error =
            FieldError::new(path, Problem::Invalid { value: "-1".into() }, "must be at least 0");
        let cause = cause(&error);
        assert_eq!(cause.field, "spec.x");
        assert_eq!(cause.message, "Invalid value: -1: must be at least 0");
    }
}
