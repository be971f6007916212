//! Reads stored manifests. One that does not parse is an error, and never an empty object.

use muster_model::{ObjectKey, UnreadableManifest};
use muster_state::State;
use serde_json::{Value, json};

/// The phase that is shown for a job or object whose manifest does not parse.
const UNREADABLE: &str = "Unreadable";

/// Returns the manifest of an object, or `None` if there is no such object.
///
/// # Errors
/// It does not parse.
pub fn find_manifest(state: &State, key: &ObjectKey) -> Result<Option<Value>, UnreadableManifest> {
    state.tables().objects.get(key).map(|object| object.manifest(key)).transpose()
}

/// Returns what is shown in place of an unreadable manifest, so that a list stays usable and the
/// object can be found and deleted.
pub fn unreadable_outline(
    api_version: &str,
    kind: &str,
    metadata: &Value,
    error: &UnreadableManifest,
) -> Value {
    let status = json!({"phase": UNREADABLE, "message": error.to_string()});
    json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "status": status})
}

/// Returns the error of a rendered object that is only an [`unreadable_outline`].
pub fn outline_error(rendered: &Value) -> Option<&str> {
    let status = &rendered["status"];
    if status["phase"] == UNREADABLE { status["message"].as_str() } else { None }
}
