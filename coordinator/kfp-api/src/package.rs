//! Reads packages, the files in which compiled pipelines are uploaded.

use muster_apimachinery::ApiStatus;
use muster_kinds::pipelines::Package;
use muster_uploads::unpack;
use serde_json::{Value, json};

/// Reads a package from a zip file, a tar.gz file or plain YAML.
pub(super) fn read(bytes: &[u8]) -> Result<Package, ApiStatus> {
    let text = unpack(bytes).map_err(|error| ApiStatus::bad_request(error.to_string()))?;
    Package::read(&text).map_err(|error| ApiStatus::bad_request(error.to_string()))
}

/// Combines a pipeline spec with its platform spec, if it has one.
pub(super) fn combine_specs(pipeline: Value, platform: Value) -> Value {
    match platform {
        Value::Null => pipeline,
        platform => json!({"pipeline_spec": pipeline, "platform_spec": platform}),
    }
}
