//! L1: the parts of a Kubernetes-style API that do not depend on its kinds.
//!
//! Requests and responses are JSON values; this crate knows neither HTTP nor what Muster stores.
//! The names follow `k8s.io/apimachinery`.
//!
//! - [`ApiStatus`]: errors as the `Status` objects that clients branch on.
//! - [`ResourceInfo`]: a resource's names and verbs, from which discovery and OpenAPI are
//!   generated.
//! - [`LabelSelector`], [`FieldSelector`]: filters for lists and watches.
//! - [`Query`]: the query parameters of a URL.
//! - [`Column`], [`render_table`]: objects as table rows, for `kubectl get`.
//! - [`merge_patch`], [`json_patch()`], [`strategic_patch`]: the patch formats.
//! - [`apply_configuration`], [`record_update`]: server-side apply and field ownership.
//! - [`decode_protobuf`]: request bodies of clients that do not send JSON.

mod discovery;
mod fields;
mod managed;
mod openapi;
mod patch;
mod protobuf;
mod query;
mod resource;
mod selector;
mod status;
mod strategic;
mod table;
mod time;

pub use discovery::{
    AGGREGATED_CONTENT_TYPE, aggregated, api_versions, group, group_list, resource_list,
};
pub use managed::{
    FieldConflict, Manager, apply_configuration, is_applied_by, record_applied, record_update,
};
pub use openapi::{OPENAPI_V2, openapi_v2, openapi_v3, openapi_v3_root, schema_prefix};
pub use patch::{PatchError, json_patch, merge_patch};
pub use protobuf::{ProtobufError, decode_protobuf, message_schemas};
pub use query::{NotANumber, Query};
pub use resource::{ResourceInfo, Subresource, Verb};
pub use selector::{FieldSelector, LabelSelector, SelectorError, selects};
pub use status::{ApiStatus, Cause, Details, StatusReason};
pub use strategic::strategic_patch;
pub use table::{Column, Include, render_row, render_table};
pub use time::{age, parse_time, rfc3339};
