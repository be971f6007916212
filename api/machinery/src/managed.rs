//! Field ownership (`metadata.managedFields`) and server-side apply
//! (`k8s.io/apimachinery/pkg/util/managedfields`).
//!
//! A manager that applies a configuration owns the fields in it. Setting a field that another
//! manager owns to a different value is a conflict. A field that the manager's next configuration
//! omits is removed, unless another manager owns it. A manager that updates an object in any other
//! way owns the fields that it changed.

use muster_model::{MetaField, ObjectMeta};
use serde_json::{Map, Value, json};

use crate::fields::{FieldSet, keyed};

/// Metadata fields without an owner, because they identify the object or the server sets them.
const UNOWNED_METADATA: [&str; 11] = [
    "name",
    "namespace",
    "generateName",
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "generation",
    "managedFields",
    "selfLink",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
];
/// The annotation in which client-side `kubectl apply` stores its configuration.
const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The manager that changes an object, and the time of the change.
#[derive(Debug, Clone, Copy)]
pub struct Manager<'m> {
    /// The name, such as `kubectl-edit`.
    pub name: &'m str,
    /// `group/version` of the object as it was sent.
    pub api_version: &'m str,
    /// The time in RFC 3339.
    pub time: &'m str,
}

/// A field that another manager has set to another value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldConflict {
    /// The other manager, as clients show it: `"kubectl-edit" using v1`.
    pub manager: String,
    /// The path of the field.
    pub field: String,
}

#[derive(Debug, Clone)]
struct Entry {
    /// Everything in the entry except its fields.
    header: Map<String, Value>,
    fields: FieldSet,
}

impl Entry {
    fn new(manager: &Manager<'_>, operation: &str, fields: FieldSet) -> Self {
        let texts = [
            ("manager", manager.name),
            ("operation", operation),
            ("apiVersion", manager.api_version),
            ("time", manager.time),
            ("fieldsType", "FieldsV1"),
        ];
        let header = texts.into_iter().map(|(name, text)| (name.to_owned(), text.into())).collect();
        Self { header, fields }
    }

    fn text(&self, field: &str) -> &str {
        self.header.get(field).and_then(Value::as_str).unwrap_or_default()
    }

    fn belongs_to(&self, manager: &Manager<'_>, operation: &str) -> bool {
        self.text("manager") == manager.name
            && self.text("operation") == operation
            && self.text("subresource").is_empty()
    }

    fn display_manager(&self) -> String {
        match self.text("operation") {
            "Apply" => format!("{:?}", self.text("manager")),
            _ => format!("{:?} using {}", self.text("manager"), self.text("apiVersion")),
        }
    }
}

fn entries(object: &Value) -> Vec<Entry> {
    let listed = object.meta(MetaField::ManagedFields).as_array().into_iter().flatten();
    let read = listed.filter_map(|entry| {
        let mut header = entry.as_object()?.clone();
        let fields = FieldSet::read(&header.shift_remove("fieldsV1")?);
        Some(Entry { header, fields })
    });
    read.collect()
}

/// Returns the fields of an object that can have an owner.
fn ownable_fields(object: &Value) -> FieldSet {
    let mut object = object.clone();
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, _| !["apiVersion", "kind", "status"].contains(&&**name));
        if let Some(Value::Object(metadata)) = fields.get_mut("metadata") {
            metadata.retain(|name, _| !UNOWNED_METADATA.contains(&&**name));
            if metadata.is_empty() {
                fields.shift_remove("metadata");
            }
        }
        if fields.is_empty() {
            return FieldSet::default();
        }
    }
    FieldSet::of(&object, "")
}

/// Writes `managedFields`, with `fields` as the manager's entry for the operation. An unchanged
/// entry keeps its time.
fn record(
    object: &mut Value,
    mut managed: Vec<Entry>,
    manager: &Manager<'_>,
    operation: &str,
    fields: FieldSet,
) {
    let own = managed.iter_mut().find(|entry| entry.belongs_to(manager, operation));
    match own {
        Some(entry) if entry.fields == fields => {}
        Some(entry) => {
            entry.fields = fields;
            entry.header.insert("time".into(), manager.time.into());
            entry.header.insert("apiVersion".into(), manager.api_version.into());
        }
        None => managed.push(Entry::new(manager, operation, fields)),
    }

    let written = managed.into_iter().filter(|entry| !entry.fields.is_empty()).map(|entry| {
        let mut header = entry.header;
        header.insert("fieldsV1".into(), entry.fields.write());
        Value::Object(header)
    });

    let written: Vec<Value> = written.collect();
    // A configuration may have no metadata, because the URL also names the object.
    if object.is_object() && object.metadata().is_null() {
        *object.metadata_mut() = json!({});
    }

    if written.is_empty() {
        object.remove_meta(MetaField::ManagedFields);
    } else if object.metadata().is_object() {
        object.set_meta(MetaField::ManagedFields, written);
    }
}

/// Removes null fields recursively.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

fn merge(target: &mut Value, config: &Value, field_name: &str) {
    match (target, config) {
        (Value::Object(into), Value::Object(fields)) => {
            for (name, value) in fields {
                match into.get_mut(name) {
                    Some(old) => merge(old, value, name),
                    None => {
                        into.insert(name.clone(), value.clone());
                    }
                }
            }
        }
        (Value::Array(old), Value::Array(new)) => {
            match (keyed(field_name, old), keyed(field_name, new)) {
                (Some(before), Some(configured)) => {
                    let existing_keys: Vec<String> =
                        before.into_iter().map(|(key, _)| key).collect();
                    for (key, item) in configured {
                        match existing_keys.iter().position(|existing| *existing == key) {
                            Some(at) => merge(&mut old[at], item, field_name),
                            None => old.push(item.clone()),
                        }
                    }
                }
                _ => new.clone_into(old),
            }
        }
        (target, config) => config.clone_into(target),
    }
}

/// Records that a manager has applied the whole object.
pub fn record_applied(object: &mut Value, manager: &Manager<'_>) {
    let fields = ownable_fields(object);
    record(object, Vec::new(), manager, "Apply", fields);
}

/// Returns whether a manager has applied the whole object and no other manager owns a field.
pub fn is_applied_by(object: &Value, manager: &Manager<'_>) -> bool {
    match &entries(object)[..] {
        [entry] => entry.belongs_to(manager, "Apply") && entry.fields == ownable_fields(object),
        _ => false,
    }
}

/// Applies a manager's configuration to an object. `live` is `{}` if the object does not exist yet.
///
/// # Errors
/// Returns the fields that other managers have set to different values. With `force`, this manager
/// takes them over instead.
pub fn apply_configuration(
    live: &Value,
    config: &Value,
    manager: &Manager<'_>,
    force: bool,
) -> Result<Value, Vec<FieldConflict>> {
    let mut config = config.clone();
    remove_nulls(&mut config);
    let set = ownable_fields(&config);
    let mut managed = entries(live);
    let differing = set.differing(Some(live), Some(&config), "");
    let others = |entry: &&mut Entry| !entry.belongs_to(manager, "Apply");
    let mut conflicts = Vec::new();

    let client_side_fields = client_side_applied_fields(live, manager);
    for entry in managed.iter_mut().filter(others) {
        let contested = entry.fields.intersection(&differing);
        let mut paths = Vec::new();
        contested.difference(&client_side_fields).paths("", &mut paths);
        let manager = entry.display_manager();
        conflicts.extend(
            paths.into_iter().map(|field| FieldConflict { manager: manager.clone(), field }),
        );
        entry.fields = entry.fields.difference(&contested);
    }

    if !force && !conflicts.is_empty() {
        return Err(conflicts);
    }

    let mut object = live.clone();
    if let Some(before) = managed.iter().find(|entry| entry.belongs_to(manager, "Apply")) {
        let mut removed = before.fields.without_overlap(&set);
        for entry in managed.iter().filter(|entry| !entry.belongs_to(manager, "Apply")) {
            removed = removed.without_overlap(&entry.fields);
        }
        removed.remove_from(&mut object, "");
    }

    merge(&mut object, &config, "");
    record(&mut object, managed, manager, "Apply", set);
    Ok(object)
}

/// Returns the fields that `kubectl apply` may take over without force when it switches to
/// server-side apply: those that still match its last-applied annotation.
fn client_side_applied_fields(live: &Value, manager: &Manager<'_>) -> FieldSet {
    let last = live.annotation(LAST_APPLIED_ANNOTATION);
    let last = if manager.name == "kubectl" { last } else { None };
    let Some(last) = last.and_then(|text| serde_json::from_str::<Value>(text).ok()) else {
        return FieldSet::default();
    };
    let set = ownable_fields(&last);
    let changed = set.differing(Some(live), Some(&last), "");
    set.difference(&changed)
}

/// Records which fields a manager set in a created or updated object. `live` is the previous
/// object, or `{}`.
pub fn record_update(live: &Value, new: &mut Value, manager: &Manager<'_>) {
    // If the request omits `managedFields`, the existing entries are kept. An empty list resets
    // them.
    let managed = match new.meta(MetaField::ManagedFields) {
        Value::Null => entries(live),
        _ => entries(new),
    };
    let before = ownable_fields(live);
    let after = ownable_fields(new);
    let changed = after.differing(Some(live), Some(new), "");
    let touched = changed.union(&before.difference(&after));
    let mut own = FieldSet::default();
    let managed: Vec<Entry> = managed
        .into_iter()
        .map(|entry| {
            let fields = entry.fields.difference(&touched);
            if entry.belongs_to(manager, "Update") {
                own = fields.clone();
            }
            // Leave the manager's own entry unchanged, so that it keeps its time if nothing
            // changes.
            if entry.belongs_to(manager, "Update") { entry } else { Entry { fields, ..entry } }
        })
        .collect();
    record(new, managed, manager, "Update", own.union(&changed));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manager(name: &str) -> Manager<'_> {
        Manager { name, api_version: "v1", time: "2026-01-01T00:00:00Z" }
    }

    fn pod(image: &str, labels: Value) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "labels": labels},
               "spec": {"containers": [{"name": "main", "image": image}]}})
    }

    #[test]
    fn fields_that_a_later_configuration_leaves_out_go_unless_somebody_else_has_them() {
        let first = pod("a", json!({"x": "1", "y": "2"}));
        let live = apply_configuration(&json!({}), &first, &manager("one"), false).unwrap();
        let shared = json!({"metadata": {"labels": {"y": "2"}}});
        let live = apply_configuration(&live, &shared, &manager("two"), false).unwrap();
        assert_eq!(live["metadata"]["managedFields"].as_array().map(Vec::len), Some(2));
        let mut next = pod("a", json!({}));
        next["spec"]["containers"][0]["env"] = json!([{"name": "K", "value": "v"}]);
        let live = apply_configuration(&live, &next, &manager("one"), false).unwrap();
        assert_eq!(live["metadata"]["labels"], json!({"y": "2"}));
        assert_eq!(live["spec"]["containers"][0]["env"][0]["value"], "v");
        let live =
            apply_configuration(&live, &pod("a", json!({})), &manager("one"), false).unwrap();
        let expected = json!([{"name": "main", "image": "a"}]);
        assert_eq!(live["spec"]["containers"], expected, "the list goes with its last item");
        let same =
            apply_configuration(&live, &pod("a", json!({})), &manager("one"), false).unwrap();
        assert_eq!(same, live);
    }

    #[test]
    fn a_configuration_without_metadata_has_an_owner_all_the_same() {
        let config = |value: &str| json!({"data": {"a": value}});
        let live = apply_configuration(&json!({}), &config("1"), &manager("one"), false).unwrap();
        assert_eq!(live["metadata"]["managedFields"][0]["manager"], "one");
        assert_eq!(apply_configuration(&live, &config("1"), &manager("one"), false).unwrap(), live);
        assert!(apply_configuration(&live, &config("2"), &manager("two"), false).is_err());
    }

    #[test]
    fn another_value_is_a_conflict_and_force_takes_the_field() {
        let mut live = pod("a", json!({"x": "1"}));
        record_update(&json!({}), &mut live, &manager("editor"));
        let refused =
            apply_configuration(&live, &pod("b", json!({"x": "1"})), &manager("one"), false)
                .unwrap_err();
        let expected = FieldConflict {
            manager: "\"editor\" using v1".into(),
            field: ".spec.containers[name=\"main\"].image".into(),
        };
        assert_eq!(refused, [expected]);
        let taken =
            apply_configuration(&live, &pod("b", json!({})), &manager("one"), true).unwrap();
        assert_eq!(taken["spec"]["containers"][0]["image"], "b");
        assert_eq!(taken["metadata"]["labels"]["x"], "1", "what is not in it stays");
        let next =
            apply_configuration(&taken, &pod("c", json!({})), &manager("one"), false).unwrap();
        assert_eq!(next["spec"]["containers"][0]["image"], "c");
    }

    #[test]
    fn who_changes_a_field_has_it_from_then_on() {
        let live =
            apply_configuration(&json!({}), &pod("a", json!({"x": "1"})), &manager("one"), false);
        let live = live.unwrap();
        let mut new = live.clone();
        new["metadata"]["labels"]["x"] = "2".into();
        record_update(&live, &mut new, &manager("kubectl-label"));
        let refused =
            apply_configuration(&new, &pod("a", json!({"x": "3"})), &manager("one"), false);
        assert_eq!(refused.unwrap_err()[0].manager, "\"kubectl-label\" using v1");
        let mut same = new.clone();
        record_update(&new, &mut same, &Manager { time: "later", ..manager("kubectl-label") });
        assert_eq!(same, new);
        let mut removed = new.clone();
        removed["metadata"]["labels"] = json!({});
        record_update(&new, &mut removed, &manager("kubectl-label"));
        let back =
            apply_configuration(&removed, &pod("a", json!({"x": "3"})), &manager("one"), false);
        assert_eq!(back.unwrap()["metadata"]["labels"]["x"], "3");
    }

    #[test]
    fn an_object_that_one_has_applied_whole_is_known_as_such() {
        let mut live = pod("a", json!({"x": "1"}));
        record_applied(&mut live, &manager("one"));
        assert!(is_applied_by(&live, &manager("one")) && !is_applied_by(&live, &manager("two")));
        let next = pod("b", json!({}));
        let mut next = apply_configuration(&live, &next, &manager("one"), false).unwrap();
        assert!(is_applied_by(&next, &manager("one")) && next["metadata"]["labels"]["x"].is_null());
        let live = next.clone();
        next["metadata"]["labels"] = json!({"x": "2"});
        record_update(&live, &mut next, &manager("kubectl-label"));
        assert!(!is_applied_by(&next, &manager("one")));
    }

    #[test]
    fn kubectl_takes_over_what_it_applied_before() {
        let config = pod("a", json!({"x": "1"}));
        let mut live = config.clone();
        live["metadata"]["annotations"][LAST_APPLIED_ANNOTATION] = config.to_string().into();
        record_update(&json!({}), &mut live, &manager("kubectl-client-side-apply"));
        let next = pod("b", json!({"x": "1"}));
        let applied = apply_configuration(&live, &next, &manager("kubectl"), false).unwrap();
        assert_eq!(applied["spec"]["containers"][0]["image"], "b");
        assert!(apply_configuration(&live, &next, &manager("other"), false).is_err());
    }

    #[test]
    fn two_managers_share_the_lists_of_a_runtime() {
        let runtime = |container: Value| {
            let job = json!({"name": "node", "template": {"spec": {"containers": [container]}}});
            json!({"kind": "ClusterTrainingRuntime", "spec": {"template": {"spec": {"replicatedJobs": [job]}}}})
        };
        let first = runtime(json!({"name": "node", "image": "a"}));
        let live = apply_configuration(&json!({}), &first, &manager("one"), false).unwrap();
        let second = runtime(json!({"name": "node", "env": [{"name": "X", "value": "1"}]}));
        let live = apply_configuration(&live, &second, &manager("two"), false).unwrap();
        let job = &live["spec"]["template"]["spec"]["replicatedJobs"][0];
        let container = &job["template"]["spec"]["containers"][0];
        assert_eq!(
            (&container["image"], &container["env"][0]["value"]),
            (&json!("a"), &json!("1"))
        );
    }
}
