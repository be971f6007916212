//! What the shim adds to a role that asks for Ray's launcher: that, and the token of its cluster.

use muster_model::{GenerationContext, RAY_LAUNCHER_PATH};

use crate::record::Launch;
use crate::store_access::generation_key;

const LAUNCHER: &str = include_str!("../../../python/muster_ray/launch.py");
const TOKEN_VARIABLE: &str = "RAY_AUTH_TOKEN";

/// Returns the launcher if it belongs at this path. The job itself stores only a placeholder.
pub(super) fn launcher_at(path: &str) -> Option<&'static str> {
    (path == RAY_LAUNCHER_PATH).then_some(LAUNCHER)
}

/// Sets the token that the Ray nodes of a generation require of each other and of their clients.
pub(super) fn add_token(
    launch: &Launch,
    opened: Option<&GenerationContext>,
    environment: &mut Vec<(String, String)>,
) {
    if !launch.spec.role.needs_node_launcher() {
        return;
    }
    environment.retain(|(name, _)| name != TOKEN_VARIABLE);
    if let Some(key) = opened.and_then(|context| generation_key(launch, context)) {
        environment.push((TOKEN_VARIABLE.to_owned(), hex::encode(key)));
    }
}
