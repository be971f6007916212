//! Reads and decodes request bodies in JSON, YAML or protobuf.

use axum::body::Body;
use axum::http::{HeaderMap, header};
use muster_apimachinery::{ApiStatus, StatusReason, decode_protobuf};
use muster_kinds::parse_documents;
use serde_json::Value;
use tokio_stream::StreamExt;

/// Maximum size of a request body, as in `kube-apiserver`.
pub const MAX_BODY_BYTES: usize = 3 * 1024 * 1024;
/// An oversized body is read and discarded up to this size, so that the client receives the error.
const MAX_DISCARDED_BYTES: usize = 64 * 1024 * 1024;

/// Reads a body of at most `max_bytes`.
pub async fn read(body: Body, max_bytes: usize) -> Result<Vec<u8>, ApiStatus> {
    let mut bytes = Vec::new();
    let mut length = 0;
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| {
            ApiStatus::bad_request(format!("the request's body cannot be read: {error}"))
        })?;
        length += chunk.len();
        if length <= max_bytes {
            bytes.extend_from_slice(&chunk);
        } else if length > MAX_DISCARDED_BYTES {
            break;
        }
    }
    if length > max_bytes {
        let message = format!("Request entity too large: limit is {max_bytes}");
        return Err(ApiStatus::new(StatusReason::RequestEntityTooLarge, message));
    }
    Ok(bytes)
}

/// Returns the media type of a body without its parameters. Defaults to JSON, because some clients
/// send none.
pub(super) fn media_type(headers: &HeaderMap) -> String {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let essence = content_type
        .and_then(|content_type| content_type.split(';').next())
        .unwrap_or_default()
        .trim();
    if essence.is_empty() { "application/json".into() } else { essence.to_ascii_lowercase() }
}

/// Decodes a body according to its media type. An empty body is `null`.
pub(super) fn object(headers: &HeaderMap, bytes: &[u8]) -> Result<Value, ApiStatus> {
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let kind = media_type(headers);
    match &*kind {
        // The Python client sends `*/*` for deletions that have a body.
        "application/json" | "*/*" => json(bytes),
        "application/yaml" | "text/yaml" | "application/x-yaml" => yaml(bytes),
        "application/vnd.kubernetes.protobuf" => decode_protobuf(bytes).map_err(|error| {
            ApiStatus::bad_request(format!("the body cannot be decoded: {error}"))
        }),
        other => Err(unsupported(
            other,
            &["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"],
        )),
    }
}

/// Parses a JSON patch or object.
pub(super) fn json(bytes: &[u8]) -> Result<Value, ApiStatus> {
    serde_json::from_slice(bytes)
        .map_err(|error| ApiStatus::bad_request(format!("the body is not valid JSON: {error}")))
}

/// Parses a single YAML document, which may also be JSON.
pub(super) fn yaml(bytes: &[u8]) -> Result<Value, ApiStatus> {
    let mut documents = parse_documents(bytes)
        .map_err(|error| ApiStatus::bad_request(format!("the body is not valid YAML: {error}")))?;
    match documents.len() {
        1 => Ok(documents.remove(0).value),
        count => Err(ApiStatus::bad_request(format!(
            "the body must be one YAML document, and it has {count}"
        ))),
    }
}

/// Builds the error for an unsupported media type.
pub(super) fn unsupported(found: &str, accepted: &[&str]) -> ApiStatus {
    let message = format!(
        "the body of the request was in an unknown format ({found}) - accepted media types \
         include: {}",
        accepted.join(", ")
    );
    ApiStatus::new(StatusReason::UnsupportedMediaType, message)
}
