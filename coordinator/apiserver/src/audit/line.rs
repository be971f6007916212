//! The format of the audit log.

use std::net::IpAddr;

use serde::Serialize;

/// The longest text in a line. Callers choose names and paths, even callers without credentials.
const MAX_TEXT_BYTES: usize = 256;

/// What one request did to one object.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Line {
    pub(super) time: String,
    /// Empty if the caller was not authenticated.
    pub(super) user: String,
    /// The admin who acted as `user`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) impersonator: String,
    /// The notebook from which the request came, as `NAMESPACE/NAME`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) notebook: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) source: Option<IpAddr>,
    pub(super) api: Api,
    /// The gRPC method, or the HTTP method and path.
    pub(super) action: String,
    #[serde(flatten)]
    pub(super) object: Object,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) detail: String,
    pub(super) result: Verdict,
    /// The HTTP status, or the error code of a gRPC call.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) code: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) dry_run: bool,
}

/// The object of a request, as far as it is known.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Object {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) effect: Option<Effect>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Api {
    Grpc,
    Kubernetes,
    Pipelines,
    Web,
}

/// What a write did to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Effect {
    Created,
    Changed,
    Unchanged,
    Deleted,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    Ok,
    /// The caller has no valid credentials, or lacks a permission.
    Denied,
    /// The request was invalid, conflicted with the state, or could not be served.
    Refused,
    /// The client went away or the leader changed, so the change may or may not have been made.
    Unknown,
}

impl Object {
    pub(super) fn new(resource: &str, namespace: &str, name: &str) -> Self {
        let resource = bounded(resource);
        let namespace = bounded(namespace);
        let name = bounded(name);
        Self { resource, namespace, name, effect: None }
    }
}

/// Copies at most [`MAX_TEXT_BYTES`] of a text.
pub(super) fn bounded(text: &str) -> String {
    let mut end = text.len().min(MAX_TEXT_BYTES);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}
