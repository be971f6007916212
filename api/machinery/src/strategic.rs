//! Strategic merge patches: merge patches in which list items are merged by a key
//! (`k8s.io/apimachinery/pkg/util/strategicpatch`). Clients send them for the kinds that they have
//! compiled in.

use serde_json::{Map, Value};

use crate::patch::PatchError;

/// Returns the merge key of a list, following the `patchMergeKey` tags of `k8s.io/api/core/v1` and
/// `meta/v1`. Other lists are replaced as a whole.
pub(crate) fn merge_key(list: &str) -> Option<&'static str> {
    Some(match list {
        "containers"
        | "initContainers"
        | "ephemeralContainers"
        | "env"
        | "volumes"
        | "imagePullSecrets"
        | "resourceClaims"
        | "replicatedJobs"
        | "secrets" => "name",
        "runtimePatches" => "manager",
        "volumeMounts" => "mountPath",
        "volumeDevices" => "devicePath",
        "ports" => "containerPort",
        "hostAliases" => "ip",
        "topologySpreadConstraints" => "topologyKey",
        "conditions" | "addresses" => "type",
        "ownerReferences" => "uid",
        _ => return None,
    })
}

/// Returns whether a list of strings is merged as a set.
pub(crate) fn is_set(list: &str) -> bool {
    matches!(list, "finalizers" | "podCIDRs")
}

/// Applies a strategic merge patch.
///
/// # Errors
/// Fails if the patch is not an object, has an unknown directive, or a list item lacks its merge
/// key.
pub fn strategic_patch(target: &Value, patch: &Value) -> Result<Value, PatchError> {
    let Value::Object(fields) = patch else {
        return Err(PatchError::Form("a strategic merge patch is a JSON object".into()));
    };
    let mut new = target.clone();
    merge(&mut new, fields)?;
    Ok(new)
}

fn merge(target: &mut Value, patch: &Map<String, Value>) -> Result<(), PatchError> {
    match patch.get("$patch").and_then(Value::as_str) {
        Some("replace") => {
            let kept = patch.iter().filter(|(name, _)| !name.starts_with('$'));
            *target =
                Value::Object(kept.map(|(name, value)| (name.clone(), value.clone())).collect());
            return Ok(());
        }
        Some("delete") => {
            *target = Value::Object(Map::new());
            return Ok(());
        }
        None | Some("merge") => {}
        Some(other) => {
            return Err(PatchError::Form(format!(
                "$patch: {other:?} must be merge, replace or delete"
            )));
        }
    }

    if !target.is_object() {
        *target = Value::Object(Map::new());
    }

    let Value::Object(into) = target else { return Ok(()) };
    if let Some(Value::Array(kept)) = patch.get("$retainKeys") {
        into.retain(|name, _| kept.iter().any(|entry| entry == name.as_str()));
    }

    for (name, value) in patch {
        if let Some(list) = name.strip_prefix("$deleteFromPrimitiveList/") {
            if let (Some(Value::Array(items)), Value::Array(removed)) = (into.get_mut(list), value)
            {
                items.retain(|item| !removed.contains(item));
            }
        } else if !name.starts_with('$') {
            merge_field(into, name, value)?;
        }
    }

    // Reorder last, so that new items are ordered too.
    for (name, value) in patch {
        if let Some(list) = name.strip_prefix("$setElementOrder/")
            && let (Some(Value::Array(items)), Value::Array(order)) = (into.get_mut(list), value)
        {
            let key = merge_key(list);
            let sort_key = |item: &Value| match key {
                Some(key) => item[key].clone(),
                None => item.clone(),
            };
            let position =
                |item: &Value| order.iter().position(|entry| sort_key(entry) == sort_key(item));
            items.sort_by_key(|item| position(item).unwrap_or(usize::MAX));
        }
    }

    Ok(())
}

fn merge_field(into: &mut Map<String, Value>, name: &str, value: &Value) -> Result<(), PatchError> {
    match (value, merge_key(name)) {
        (Value::Null, _) => {
            into.shift_remove(name);
        }
        (Value::Object(fields), _) => {
            let target = into.entry(name).or_insert(Value::Null);
            merge(target, fields)?;
        }
        (Value::Array(items), Some(key)) if items.iter().all(Value::is_object) => {
            let target = into.entry(name).or_insert_with(|| Value::Array(Vec::new()));
            if !target.is_array() {
                *target = Value::Array(Vec::new());
            }
            if let Value::Array(old) = target {
                merge_list(old, items, name, key)?;
            }
        }
        (Value::Array(items), None) if is_set(name) => {
            let target = into.entry(name).or_insert_with(|| Value::Array(Vec::new()));
            if let Value::Array(old) = target {
                let new = items.iter().filter(|item| !old.contains(item)).cloned();
                let new: Vec<Value> = new.collect();
                old.extend(new);
            }
        }
        (other, _) => {
            into.insert(name.to_owned(), other.clone());
        }
    }

    Ok(())
}

fn merge_list(
    old: &mut Vec<Value>,
    patch: &[Value],
    name: &str,
    key: &str,
) -> Result<(), PatchError> {
    if patch.iter().any(|item| item["$patch"] == "replace" && item.get(key).is_none()) {
        *old = patch.iter().filter(|item| item.get("$patch").is_none()).cloned().collect();
        return Ok(());
    }

    for item in patch {
        let Value::Object(fields) = item else { continue };
        let Some(id) = fields.get(key) else {
            return Err(PatchError::Form(format!("{name}: an item lacks its merge key {key}")));
        };

        let position = old.iter().position(|entry| entry.get(key) == Some(id));
        match (position, fields.get("$patch").and_then(Value::as_str)) {
            (Some(position), Some("delete")) => {
                old.remove(position);
            }
            (None, Some("delete")) => {}
            (Some(position), _) => merge(&mut old[position], fields)?,
            (None, _) => {
                let mut new = Value::Object(Map::new());
                merge(&mut new, fields)?;
                old.push(new);
            }
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_of_named_things_are_merged_and_ordered_by_their_names() {
        let pod = json!({"spec": {"containers": [
            {"name": "a", "image": "x", "env": [{"name": "K", "value": "1"}]},
            {"name": "b", "image": "y"},
        ], "tolerations": [{"key": "t"}]}, "metadata": {"finalizers": ["f"], "labels": {"l": "1"}}});
        let patch = json!({"spec": {
            "$setElementOrder/containers": [{"name": "c"}, {"name": "a"}],
            "containers": [
                {"name": "a", "image": "z", "env": [{"name": "L", "value": "2"}]},
                {"name": "b", "$patch": "delete"},
                {"name": "c", "image": "new"},
            ],
            "tolerations": [{"key": "u"}],
        }, "metadata": {"finalizers": ["g"], "labels": {"l": null, "m": "2"}}});
        let expected = json!({"spec": {"containers": [
            {"name": "c", "image": "new"},
            {"name": "a", "image": "z", "env": [{"name": "K", "value": "1"}, {"name": "L", "value": "2"}]},
        ], "tolerations": [{"key": "u"}]}, "metadata": {"finalizers": ["f", "g"], "labels": {"m": "2"}}});
        assert_eq!(strategic_patch(&pod, &patch).unwrap(), expected);
    }

    #[test]
    fn directives_replace_retain_and_take_away() {
        let target =
            json!({"a": {"x": 1, "y": 2}, "b": {"x": 1, "y": 2}, "finalizers": ["f", "g"]});
        let patch = json!({
            "a": {"$patch": "replace", "z": 3},
            "b": {"$retainKeys": ["y"], "y": 5},
            "$deleteFromPrimitiveList/finalizers": ["f"],
        });
        let expected = json!({"a": {"z": 3}, "b": {"y": 5}, "finalizers": ["g"]});
        assert_eq!(strategic_patch(&target, &patch).unwrap(), expected);
        for invalid in
            [json!([]), json!({"a": {"$patch": "x"}}), json!({"containers": [{"image": "x"}]})]
        {
            assert!(strategic_patch(&target, &invalid).is_err(), "{invalid}");
        }
    }
}
