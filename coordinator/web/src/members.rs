//! The members of teams. The page only shows them, because a stolen session must not be able to
//! grant a role that outlives it.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::teams::role_of_binding;
use serde_json::{Value, json};

use super::view::{View, parse_object, truncate_text};

/// Lists the users and groups of the namespaces whose role bindings the user may list.
pub(super) fn list(view: View<'_>) -> Value {
    let bindings = view.objects("RoleBinding");
    // An unreadable binding grants nothing.
    let bindings: Vec<_> =
        bindings.filter_map(|(key, it)| Some((key, parse_object(key, it).ok()?))).collect();
    let matches = view.filter();

    let mut members: BTreeMap<(&str, &str, &str), BTreeSet<&str>> = BTreeMap::new();
    for (key, binding) in &bindings {
        let namespace = key.namespace.as_str();
        for subject in binding["subjects"].as_array().into_iter().flatten() {
            if let Some(kind @ ("User" | "Group")) = subject["kind"].as_str()
                && let Some(name) = subject["name"].as_str()
                && matches(&[name, namespace])
            {
                members
                    .entry((namespace, name, kind))
                    .or_default()
                    .insert(role_of_binding(binding));
            }
        }
    }

    let members: Vec<_> = members.into_iter().collect();
    let rows = view.rows(&members, |((namespace, name, kind), roles)| {
        let name = truncate_text(name);
        Some(json!({"namespace": namespace, "name": name, "kind": kind, "roles": roles}))
    });
    json!({"objects": rows, "seesMembers": !bindings.is_empty()})
}
