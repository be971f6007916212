//! Patches: JSON merge patch (RFC 7396) and JSON patch (RFC 6902).

use serde_json::{Map, Value};
use thiserror::Error;

/// A patch that cannot be applied.
#[derive(Debug, Error)]
pub enum PatchError {
    /// The patch is malformed.
    #[error("{0}")]
    Form(String),
    /// One of its operations fails.
    #[error(transparent)]
    Operation(#[from] json_patch::PatchError),
}

/// Applies a merge patch (RFC 7396).
pub fn merge_patch(target: &mut Value, patch: &Value) {
    let Value::Object(fields) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let Value::Object(into) = target else { return };
    for (name, value) in fields {
        if value.is_null() {
            into.shift_remove(name);
        } else {
            merge_patch(into.entry(name).or_insert(Value::Null), value);
        }
    }
}

/// Applies a JSON patch (RFC 6902) atomically.
///
/// # Errors
/// Fails if the patch is malformed or an operation cannot be applied.
pub fn json_patch(target: &Value, patch: &Value) -> Result<Value, PatchError> {
    let patch: json_patch::Patch = serde_json::from_value(patch.clone())
        .map_err(|error| PatchError::Form(format!("this is not a JSON patch: {error}")))?;
    let mut value = target.clone();
    json_patch::patch(&mut value, &patch)?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn merging_follows_the_examples_of_the_standard() {
        // RFC 7396, appendix A.
        let cases = [
            (json!({"a": "b"}), json!({"a": "c"}), json!({"a": "c"})),
            (json!({"a": "b"}), json!({"b": "c"}), json!({"a": "b", "b": "c"})),
            (json!({"a": "b", "b": "c"}), json!({"a": null}), json!({"b": "c"})),
            (json!({"a": ["b"]}), json!({"a": "c"}), json!({"a": "c"})),
            (
                json!({"a": {"b": "c"}}),
                json!({"a": {"b": "d", "c": null}}),
                json!({"a": {"b": "d"}}),
            ),
            (json!(["a", "b"]), json!(["c", "d"]), json!(["c", "d"])),
            (json!({"e": null}), json!({"a": 1}), json!({"e": null, "a": 1})),
            (json!([1, 2]), json!({"a": "b", "c": null}), json!({"a": "b"})),
            (json!({}), json!({"a": {"bb": {"ccc": null}}}), json!({"a": {"bb": {}}})),
        ];
        for (mut target, patch, expected) in cases {
            merge_patch(&mut target, &patch);
            assert_eq!(target, expected);
        }
    }

    #[test]
    fn operations_are_applied_in_their_order_or_not_at_all() {
        let object = json!({"a": {"b": [1, 2]}, "x/y": 1});
        let patch = json!([
            {"op": "test", "path": "/a/b/1", "value": 2},
            {"op": "add", "path": "/a/b/1", "value": 9},
            {"op": "add", "path": "/a/b/-", "value": 3},
            {"op": "remove", "path": "/a/b/0"},
            {"op": "copy", "from": "/a/b", "path": "/c"},
            {"op": "move", "from": "/x~1y", "path": "/z"},
            {"op": "replace", "path": "/a/b", "value": []},
        ]);
        assert_eq!(
            json_patch(&object, &patch).unwrap(),
            json!({"a": {"b": []}, "c": [9, 2, 3], "z": 1})
        );

        let failing = [
            json!({"op": "remove", "path": "/nope"}),
            json!({"op": "replace", "path": "/a/b/2", "value": 1}),
            json!({"op": "add", "path": "/a/b/7", "value": 1}),
            json!({"op": "add", "path": "/a/b/01", "value": 1}),
            json!({"op": "test", "path": "/a/b/0", "value": 7}),
            json!({"op": "move", "from": "/a", "path": "/a/b"}),
            json!({"op": "jump", "path": "/a"}),
            json!({"op": "add", "path": "/a"}),
            json!({"op": "add", "path": 1, "value": 1}),
        ];
        for operation in failing {
            assert!(json_patch(&object, &json!([operation])).is_err(), "{operation}");
        }

        assert!(json_patch(&object, &json!({})).is_err());
        let error = json_patch(&object, &json!([{"op": "remove", "path": "/a/c"}])).unwrap_err();
        assert!(error.to_string().contains("/a/c"), "{error}");
    }
}
