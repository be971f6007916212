//! The members of teams. The page only shows them, because a stolen session must not be able to
//! grant a role that outlives it.

use std::collections::{BTreeMap, BTreeSet};

use muster_controllers::OWNER_BINDING;
use muster_model::ObjectMeta;
use serde_json::{Value, json};

use super::view::{View, parse_object, truncate_text};

/// Returns Muster's name for the role that a RoleBinding or a ClusterRoleBinding gives.
pub fn role_of_binding(binding: &Value) -> &str {
    let is_cluster_wide = binding["kind"] == "ClusterRoleBinding";
    match binding["roleRef"]["name"].as_str().unwrap_or_default() {
        _ if !is_cluster_wide && binding.name() == OWNER_BINDING => "owner",
        "cluster-admin" if is_cluster_wide => "admin",
        // Bound in the whole cluster, `admin` gives no more than `edit`.
        "admin" | "kubeflow-admin" if is_cluster_wide => "editor",
        "edit" | "kubeflow-edit" => "editor",
        "view" | "kubeflow-view" => "viewer",
        other => other.trim_start_matches("kubeflow-"),
    }
}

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
