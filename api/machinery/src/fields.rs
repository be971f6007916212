//! Field sets, as in `metadata.managedFields` (`FieldsV1`;
//! `sigs.k8s.io/structured-merge-diff/fieldpath`).
//!
//! A set is a tree of path elements. `f:NAME` is a field, `k:{"name":"a"}` is an item of a list
//! with a merge key, and `v:"x"` is an item of a list that is a set. All other lists are atomic.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::strategic::{is_set, merge_key};

/// A node of a field set: one path in an object, and the members below it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct FieldSet {
    /// Whether this path itself is a member of the set.
    is_member: bool,
    children: BTreeMap<String, FieldSet>,
}

/// Returns the `FieldsV1` path element of a list item, or `None` if the list is atomic.
fn item_key(list: &str, item: &Value) -> Option<String> {
    if is_set(list) {
        return Some(format!("v:{item}"));
    }
    let key = merge_key(list)?;
    let value = item.get(key)?;
    let second = match list {
        "ports" => Some(("protocol", item.get("protocol").cloned().unwrap_or("TCP".into()))),
        "topologySpreadConstraints" => {
            Some(("whenUnsatisfiable", item["whenUnsatisfiable"].clone()))
        }
        _ => None,
    };
    Some(match second {
        Some((name, second)) => format!("k:{{{key:?}:{value},{name:?}:{second}}}"),
        None => format!("k:{{{key:?}:{value}}}"),
    })
}

/// Returns the items of a non-atomic list with their path elements. Lists in Kubeflow's kinds use
/// the same merge keys as those in built-in kinds.
pub(crate) fn keyed<'v>(list: &str, items: &'v [Value]) -> Option<Vec<(String, &'v Value)>> {
    let key = |item: &'v Value| Some((item_key(list, item)?, item));
    let keyed_items: Option<Vec<_>> = items.iter().map(key).collect();
    keyed_items.filter(|items| !items.is_empty())
}

/// Returns the field name that applies below a path element: its own for a field, or the list's for
/// a list item.
fn child_field_name<'p>(element: &'p str, name: &'p str) -> &'p str {
    element.strip_prefix("f:").unwrap_or(name)
}

/// Returns the child of `value` at a path element.
fn child<'v>(value: &'v Value, element: &str, name: &str) -> Option<&'v Value> {
    match element.strip_prefix("f:") {
        Some(field) => value.get(field),
        None => {
            value.as_array()?.iter().find(|item| item_key(name, item).as_deref() == Some(element))
        }
    }
}

impl FieldSet {
    /// Returns the set of all fields that `value` sets.
    pub(crate) fn of(value: &Value, field_name: &str) -> Self {
        let mut children = BTreeMap::new();
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    let element = format!("f:{name}");
                    let inner = Self::of(value, child_field_name(&element, field_name));
                    children.insert(element, inner);
                }
            }
            Value::Array(items) => {
                for (key, item) in keyed(field_name, items).into_iter().flatten() {
                    let inner = Self::of(item, field_name);
                    children.insert(key, Self { is_member: true, ..inner });
                }
            }
            _ => {}
        }
        Self { is_member: children.is_empty(), children }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.is_member && self.children.is_empty()
    }

    /// Parses `fieldsV1`.
    pub(crate) fn read(value: &Value) -> Self {
        let fields = value.as_object();
        let is_leaf = fields.is_none_or(Map::is_empty);
        let mut read = Self { is_member: is_leaf, children: BTreeMap::new() };
        for (element, inner) in fields.into_iter().flatten() {
            if element == "." {
                read.is_member = true;
            } else {
                read.children.insert(element.clone(), Self::read(inner));
            }
        }
        read
    }

    /// Serializes the set as `fieldsV1`.
    pub(crate) fn write(&self) -> Value {
        let mut fields = Map::new();
        if self.is_member && !self.children.is_empty() {
            fields.insert(".".into(), json!({}));
        }
        fields
            .extend(self.children.iter().map(|(element, inner)| (element.clone(), inner.write())));
        fields.into()
    }

    /// Filters this set against `other`. `keep` decides whether a path stays a member, and
    /// `keeps_rest` whether subtrees that `other` lacks are visited or dropped.
    fn combine(&self, other: &Self, keep: fn(&Self, &Self) -> bool, keeps_rest: bool) -> Self {
        let empty = Self::default();
        let mut children = BTreeMap::new();
        for (element, inner) in &self.children {
            let other = other.children.get(element);
            if other.is_none() && !keeps_rest {
                continue;
            }
            let combined = inner.combine(other.unwrap_or(&empty), keep, keeps_rest);
            if !combined.is_empty() {
                children.insert(element.clone(), combined);
            }
        }
        Self { is_member: keep(self, other), children }
    }

    /// Returns the members that are in both sets.
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        self.combine(other, |this, other| this.is_member && other.is_member, false)
    }

    /// Returns the members that are not in `other`.
    pub(crate) fn difference(&self, other: &Self) -> Self {
        self.combine(other, |this, other| this.is_member && !other.is_member, true)
    }

    /// Returns the members for which `other` has neither the same path nor any path below it.
    pub(crate) fn without_overlap(&self, other: &Self) -> Self {
        self.combine(other, |this, other| this.is_member && other.is_empty(), true)
    }

    /// Returns the members that are in either set.
    pub(crate) fn union(&self, other: &Self) -> Self {
        let mut both = self.clone();
        both.is_member |= other.is_member;
        for (element, inner) in &other.children {
            let merged = both
                .children
                .get(element)
                .map_or_else(|| inner.clone(), |child| child.union(inner));
            both.children.insert(element.clone(), merged);
        }
        both
    }

    /// Returns the members whose values differ between two objects.
    pub(crate) fn differing(&self, a: Option<&Value>, b: Option<&Value>, field_name: &str) -> Self {
        let mut children = BTreeMap::new();
        for (element, inner) in &self.children {
            let in_a = a.and_then(|value| child(value, element, field_name));
            let in_b = b.and_then(|value| child(value, element, field_name));
            let differing = inner.differing(in_a, in_b, child_field_name(element, field_name));
            if !differing.is_empty() {
                children.insert(element.clone(), differing);
            }
        }
        let is_member = self.is_member
            && match (a, b) {
                // An empty object only asserts that the object exists, not what it contains.
                (Some(Value::Object(a)), Some(Value::Object(b))) => {
                    self.children.is_empty() && !a.is_empty() && !b.is_empty() && a != b
                }
                (Some(a), Some(b)) => self.children.is_empty() && a != b,
                (None, None) => false,
                _ => true,
            };
        Self { is_member, children }
    }

    /// Removes the set's members from a value, along with the containers that this leaves empty.
    /// Returns whether anything remains.
    pub(crate) fn remove_from(&self, value: &mut Value, field_name: &str) -> bool {
        if self.is_member {
            return false;
        }
        if self.children.is_empty() {
            return true;
        }

        match value {
            Value::Object(fields) => {
                for (element, inner) in &self.children {
                    let Some(name) = element.strip_prefix("f:") else { continue };
                    let stays = fields.get_mut(name).is_none_or(|value| {
                        inner.remove_from(value, child_field_name(element, field_name))
                    });
                    if !stays {
                        fields.shift_remove(name);
                    }
                }
                !fields.is_empty()
            }
            Value::Array(items) => {
                items.retain_mut(|item| {
                    let key = item_key(field_name, item);
                    let inner = key.and_then(|key| self.children.get(&key));
                    inner.is_none_or(|inner| inner.remove_from(item, field_name))
                });
                !items.is_empty()
            }
            _ => true,
        }
    }

    /// Appends the path of each member, in the form `.spec.containers[name="a"].image`.
    pub(crate) fn paths(&self, prefix: &str, to: &mut Vec<String>) {
        if self.is_member {
            to.push(prefix.to_owned());
        }
        for (element, inner) in &self.children {
            let step = match element.split_at_checked(2) {
                Some(("f:", name)) => format!(".{name}"),
                Some(("k:", key)) => {
                    let key: Map<String, Value> = serde_json::from_str(key).unwrap_or_default();
                    let key: Vec<String> =
                        key.iter().map(|(name, value)| format!("{name}={value}")).collect();
                    format!("[{}]", key.join(","))
                }
                Some((_, value)) => format!("[={value}]"),
                None => String::new(),
            };
            inner.paths(&format!("{prefix}{step}"), to);
        }
    }
}
