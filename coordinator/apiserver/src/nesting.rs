//! How deeply JSON may be nested to be read back from its text.

use serde_json::Value;

/// The deepest nesting that `serde_json` parses.
pub(crate) const MAX_TEXT_DEPTH: usize = 127;

/// Returns how many arrays and objects are nested in a value.
pub(crate) fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}
