//! Whether an object fulfils a condition that is written as a GJSON path, such as
//! `status.conditions.#(type=="Complete")#|#(status=="True")#`.

use std::panic::catch_unwind;

use serde::Deserialize;
use serde_json::Value;

/// Maximum length of a path. A longer path matches nothing, because its nesting could overflow
/// the stack.
pub(crate) const MAX_PATH_BYTES: usize = 512;

/// The job condition that a path matched.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Match {
    /// The condition's machine-readable reason.
    pub reason: String,
    /// The condition's human-readable message.
    pub message: String,
}

/// Evaluates `path` on a JSON object. Only an object, or the first item of a list, counts as
/// a match.
pub fn find_match(object: &str, path: &str) -> Option<Match> {
    if path.is_empty() || path.len() > MAX_PATH_BYTES {
        return None;
    }
    // The path is user input and must not crash the leader.
    let found = catch_unwind(|| gjson::get(object, path).json().to_owned()).ok()?;
    let found: Value = serde_json::from_str(&found).ok()?;
    let first = match found {
        Value::Array(items) => items.into_iter().next()?,
        object @ Value::Object(_) => object,
        _ => return None,
    };
    Some(Match::deserialize(first).unwrap_or_default())
}
