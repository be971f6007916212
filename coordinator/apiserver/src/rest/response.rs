//! Builds HTTP responses, including errors as `Status` objects.

use axum::body::Body;
use axum::http::{HeaderValue, Response, StatusCode, header};
use muster_apimachinery::{ApiStatus, ResourceInfo, StatusReason};
use serde_json::Value;

use muster_driver::DriverError;

pub type HttpResponse = Response<Body>;

/// Builds a JSON response.
pub fn json(code: u16, value: &Value) -> HttpResponse {
    bytes(code, "application/json", value.to_string().into_bytes())
}

/// Builds the `Status` object that confirms a deletion.
pub(super) fn deleted(info: &ResourceInfo, name: &str, uid: &str) -> Value {
    let mut status = serde_json::json!({
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Success",
        "details": {"name": name, "kind": info.plural, "uid": uid},
    });
    if !info.group.is_empty() {
        status["details"]["group"] = info.group.into();
    }
    status
}

/// Builds a response with the given content type.
pub fn bytes(code: u16, content_type: &'static str, bytes: Vec<u8>) -> HttpResponse {
    let mut response = Response::new(Body::from(bytes));
    *response.status_mut() =
        StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Tells nginx to pass a stream on as it arrives. It would otherwise wait until a buffer is full.
pub fn forbid_buffering(response: &mut Response<impl http_body::Body>) {
    if response.body().size_hint().exact().is_none() {
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
}

/// Builds the response for an error.
pub fn error(status: &ApiStatus) -> HttpResponse {
    let mut response = json(status.code(), &status.to_value());
    if let Some(seconds) = status.retry_after {
        response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
    }
    if status.reason == StatusReason::Unauthorized {
        let challenge = HeaderValue::from_static("Bearer realm=\"muster\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

/// Adds a `Warning` header for each warning. Code 299 is "miscellaneous persistent warning", which
/// `kubectl` prints.
pub(super) fn warn(response: &mut HttpResponse, warnings: &[String]) {
    for warning in warnings {
        let escaped = warning.replace('\\', "\\\\").replace('"', "\\\"").replace(['\n', '\r'], " ");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{escaped}\"").as_bytes()) {
            response.headers_mut().append(header::WARNING, value);
        }
    }
}

/// Converts a driver error to a status. Clients retry automatically if the status has
/// `retry_after`.
pub fn driver_status(error: &DriverError) -> ApiStatus {
    match error {
        DriverError::Rejected(muster_model::Reason::EncryptionKeyMissing { .. }) => {
            ApiStatus::unavailable(error.to_string(), 1)
        }
        DriverError::Rejected(reason) => ApiStatus::new(StatusReason::Conflict, reason.to_string()),
        DriverError::Overloaded | DriverError::DiskFull(_) => {
            let mut status = ApiStatus::new(StatusReason::TooManyRequests, error.to_string());
            status.retry_after = Some(1);
            status
        }
        // The command may have been committed, so an automatic retry could apply it twice.
        DriverError::NotLeader { undecided: true, .. } => {
            ApiStatus::new(StatusReason::Timeout, error.to_string())
        }
        DriverError::NotLeader { .. } | DriverError::Stopping => {
            ApiStatus::unavailable(error.to_string(), 1)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_may_have_any_letters() {
        let mut response = HttpResponse::default();
        warn(&mut response, &["modèle".to_owned()]);
        assert_eq!(response.headers()[header::WARNING].as_bytes(), "299 - \"modèle\"".as_bytes());
    }
}
