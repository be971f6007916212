//! API errors as `Status` objects (`k8s.io/apimachinery/pkg/api/errors`). Client libraries branch
//! on the reason and the code. Messages keep the upstream wording where clients compare it.

use serde_json::{Map, Value, json};

use crate::resource::ResourceInfo;

/// The machine-readable reason for an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatusReason {
    /// HTTP 400: the request is malformed.
    BadRequest,
    /// HTTP 401: the client is not authenticated.
    Unauthorized,
    /// HTTP 403: the client lacks permission.
    Forbidden,
    /// HTTP 404: the object or resource does not exist.
    NotFound,
    /// HTTP 405: the resource does not support the verb.
    MethodNotAllowed,
    /// HTTP 406: none of the accepted content types is available.
    NotAcceptable,
    /// HTTP 409: an object with this name already exists.
    AlreadyExists,
    /// HTTP 409: an update conflicts with the object's current state.
    Conflict,
    /// HTTP 410: the requested resource version is too old.
    Expired,
    /// HTTP 413: the body is too large.
    RequestEntityTooLarge,
    /// HTTP 415: the body's content type is not supported.
    UnsupportedMediaType,
    /// HTTP 422: the object failed validation.
    Invalid,
    /// HTTP 429: the client must slow down.
    TooManyRequests,
    /// HTTP 500: the server failed unexpectedly.
    InternalError,
    /// HTTP 503: the server cannot handle the request now.
    ServiceUnavailable,
    /// HTTP 504: the request did not complete in time.
    Timeout,
}

/// One cause of an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause {
    /// The type of the cause, such as `FieldValueInvalid`.
    pub reason: String,
    /// A human-readable description.
    pub message: String,
    /// The path of the field.
    pub field: String,
}

/// An API error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiStatus {
    /// The machine-readable reason.
    pub reason: StatusReason,
    /// A human-readable description.
    pub message: String,
    /// The object and the causes that the error refers to.
    pub details: Box<Details>,
    /// The number of seconds after which the client should retry.
    pub retry_after: Option<u32>,
}

/// The object and the causes that an error refers to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Details {
    /// The object's name, where there is one.
    pub name: String,
    /// The API group.
    pub group: String,
    /// The resource, or the kind in a validation error.
    pub kind: String,
    /// The individual causes.
    pub causes: Vec<Cause>,
}

impl StatusReason {
    /// The HTTP status code.
    pub fn code(self) -> u16 {
        match self {
            Self::BadRequest => 400,
            Self::Unauthorized => 401,
            Self::Forbidden => 403,
            Self::NotFound => 404,
            Self::MethodNotAllowed => 405,
            Self::NotAcceptable => 406,
            Self::AlreadyExists | Self::Conflict => 409,
            Self::Expired => 410,
            Self::RequestEntityTooLarge => 413,
            Self::UnsupportedMediaType => 415,
            Self::Invalid => 422,
            Self::TooManyRequests => 429,
            Self::InternalError => 500,
            Self::ServiceUnavailable => 503,
            Self::Timeout => 504,
        }
    }

    /// The name that clients compare.
    pub fn name(self) -> &'static str {
        match self {
            Self::BadRequest => "BadRequest",
            Self::Unauthorized => "Unauthorized",
            Self::Forbidden => "Forbidden",
            Self::NotFound => "NotFound",
            Self::MethodNotAllowed => "MethodNotAllowed",
            Self::NotAcceptable => "NotAcceptable",
            Self::AlreadyExists => "AlreadyExists",
            Self::Conflict => "Conflict",
            Self::Expired => "Expired",
            Self::RequestEntityTooLarge => "RequestEntityTooLarge",
            Self::UnsupportedMediaType => "UnsupportedMediaType",
            Self::Invalid => "Invalid",
            Self::TooManyRequests => "TooManyRequests",
            Self::InternalError => "InternalError",
            Self::ServiceUnavailable => "ServiceUnavailable",
            Self::Timeout => "Timeout",
        }
    }
}

impl ApiStatus {
    /// Creates an error without details.
    pub fn new(reason: StatusReason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into(), details: Box::default(), retry_after: None }
    }

    /// Sets the object that the error refers to.
    #[must_use]
    pub fn about(mut self, resource: &ResourceInfo, name: &str) -> Self {
        resource.group.clone_into(&mut self.details.group);
        resource.plural.clone_into(&mut self.details.kind);
        name.clone_into(&mut self.details.name);
        self
    }

    /// Creates an error for a malformed request.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusReason::BadRequest, message)
    }

    /// Creates an error for a missing object.
    pub fn not_found(resource: &ResourceInfo, name: &str) -> Self {
        let message = format!("{} {name:?} not found", resource.qualified());
        Self::new(StatusReason::NotFound, message).about(resource, name)
    }

    /// Creates an error for an unknown path, in the wording that `kubectl` shows for an unknown
    /// type.
    pub fn no_such_resource() -> Self {
        Self::new(StatusReason::NotFound, "the server could not find the requested resource")
    }

    /// Creates an error for an object that already exists.
    pub fn already_exists(resource: &ResourceInfo, name: &str) -> Self {
        let message = format!("{} {name:?} already exists", resource.qualified());
        Self::new(StatusReason::AlreadyExists, message).about(resource, name)
    }

    /// Creates a conflict error with a reason.
    pub fn conflict(resource: &ResourceInfo, name: &str, reason: &str) -> Self {
        let message =
            format!("Operation cannot be fulfilled on {} {name:?}: {reason}", resource.qualified());
        Self::new(StatusReason::Conflict, message).about(resource, name)
    }

    /// Creates a conflict error for an object that changed since it was read.
    pub fn modified(resource: &ResourceInfo, name: &str) -> Self {
        let reason = "the object has been modified; please apply your changes to the latest \
            version and try again";
        Self::conflict(resource, name, reason)
    }

    /// Creates a validation error with all of its causes.
    pub fn invalid(resource: &ResourceInfo, name: &str, causes: Vec<Cause>) -> Self {
        let listed: Vec<String> =
            causes.iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect();
        let listed = match &listed[..] {
            [single] => single.clone(),
            many => format!("[{}]", many.join(", ")),
        };
        let message = format!("{} {name:?} is invalid: {listed}", resource.qualified_kind());
        let mut status = Self::new(StatusReason::Invalid, message).about(resource, name);
        resource.kind.clone_into(&mut status.details.kind);
        status.details.causes = causes;
        status
    }

    /// Creates an error for a resource version that is no longer retained.
    pub fn expired(wanted: u64, oldest: u64) -> Self {
        let message = format!("too old resource version: {wanted} ({oldest})");
        Self::new(StatusReason::Expired, message)
    }

    /// Creates an error that asks the client to retry after `retry_after` seconds.
    pub fn unavailable(message: impl Into<String>, retry_after: u32) -> Self {
        let mut status = Self::new(StatusReason::ServiceUnavailable, message);
        status.retry_after = Some(retry_after);
        status
    }

    /// The HTTP status code.
    pub fn code(&self) -> u16 {
        self.reason.code()
    }

    /// Returns the `Status` object.
    pub fn to_value(&self) -> Value {
        let mut details = Map::new();
        let texts = [
            ("name", &self.details.name),
            ("group", &self.details.group),
            ("kind", &self.details.kind),
        ];
        for (field, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
            details.insert(field.into(), text.as_str().into());
        }

        if !self.details.causes.is_empty() {
            let causes = self.details.causes.iter().map(|cause| {
                json!({"reason": cause.reason, "message": cause.message, "field": cause.field})
            });
            details.insert("causes".into(), causes.collect());
        }

        if let Some(seconds) = self.retry_after {
            details.insert("retryAfterSeconds".into(), seconds.into());
        }

        let mut status = json!({
            "kind": "Status",
            "apiVersion": "v1",
            "metadata": {},
            "status": "Failure",
            "message": self.message,
            "reason": self.reason.name(),
        });

        // kubectl reads the details of a NotFound error without checking that they exist.
        if !details.is_empty() || self.reason == StatusReason::NotFound {
            status["details"] = details.into();
        }
        status["code"] = self.code().into();
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOBS: ResourceInfo = ResourceInfo {
        group: "kubeflow.org",
        version: "v1",
        plural: "pytorchjobs",
        singular: "pytorchjob",
        kind: "PyTorchJob",
        short_names: &[],
        categories: &[],
        namespaced: true,
        verbs: &[],
        subresources: &[],
    };

    #[test]
    fn what_is_not_found_has_details_even_when_they_say_nothing() {
        let status = ApiStatus::new(StatusReason::NotFound, "no such path").to_value();
        assert_eq!(status["details"], json!({}));
    }

    #[test]
    fn what_is_missing_is_said_as_kubernetes_says_it() {
        let status = ApiStatus::not_found(&JOBS, "nope").to_value();
        let expected = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": "pytorchjobs.kubeflow.org \"nope\" not found", "reason": "NotFound",
            "details": {"name": "nope", "group": "kubeflow.org", "kind": "pytorchjobs"}, "code": 404,
        });
        assert_eq!(status, expected);
    }

    #[test]
    fn what_is_invalid_names_the_kind_and_all_causes() {
        let cause = |field: &str| Cause {
            reason: "FieldValueInvalid".into(),
            message: "Invalid value: -1".into(),
            field: field.into(),
        };
        let single = ApiStatus::invalid(&JOBS, "b", vec![cause("spec.a")]);
        assert_eq!(
            single.message,
            "PyTorchJob.kubeflow.org \"b\" is invalid: spec.a: Invalid value: -1"
        );
        let double = ApiStatus::invalid(&JOBS, "b", vec![cause("spec.a"), cause("spec.b")]);
        assert!(double.message.ends_with("[spec.a: Invalid value: -1, spec.b: Invalid value: -1]"));
        assert_eq!(double.to_value()["details"]["causes"].as_array().map(Vec::len), Some(2));
        assert_eq!(double.to_value()["details"]["kind"], "PyTorchJob");
    }
}
