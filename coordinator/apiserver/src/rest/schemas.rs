//! OpenAPI v3 documents, which are generated once and cached by clients.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::http::{HeaderValue, header};
use muster_apimachinery::{ApiStatus, ResourceInfo, openapi_v3, openapi_v3_root};
use muster_kinds::Resource;
use serde_json::{Map, Value};

use super::response::{self, HttpResponse};

/// The documents by group and version.
static DOCUMENTS: LazyLock<BTreeMap<(&str, &str), String>> = LazyLock::new(|| {
    let infos = Resource::infos();
    let versions = infos.iter().map(|info| (info.group, info.version));
    let document = |(group, version)| {
        let document = openapi_v3(infos, group, version, types)?;
        Some(((group, version), document.to_string()))
    };
    versions.filter_map(document).collect()
});

/// Returns the schemas of a resource's types.
fn types(info: &ResourceInfo, prefix: &str) -> Map<String, Value> {
    let resource = Resource::at(info.group, info.version, info.plural);
    resource.map(|resource| resource.schemas(prefix)).unwrap_or_default()
}

/// Serves the index of the documents.
pub(super) fn root() -> HttpResponse {
    // The documents are compiled in, so the program version and their size serve as the cache key.
    let edition = env!("CARGO_PKG_VERSION").replace('.', "-");
    let length: usize = DOCUMENTS.values().map(String::len).sum();
    response::json(200, &openapi_v3_root(Resource::infos(), &format!("{edition}-{length}")))
}

/// Serves the document of a group and version.
pub(super) fn document(group: &str, version: &str) -> Result<HttpResponse, ApiStatus> {
    let document = DOCUMENTS.get(&(group, version)).ok_or_else(ApiStatus::no_such_resource)?;
    let mut response = response::bytes(200, "application/json", document.clone().into_bytes());
    let cache_control = HeaderValue::from_static("public, max-age=31536000, immutable");
    response.headers_mut().insert(header::CACHE_CONTROL, cache_control);
    Ok(response)
}
