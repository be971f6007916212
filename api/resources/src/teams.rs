//! The quota and the role bindings of a team. They have the names that Kubeflow gives them.

use muster_model::{AccessRole, ObjectMeta};
use serde_json::{Value, json};

/// The key of a profile's quota that becomes the size of its queue, so that further jobs wait
/// instead of being refused.
pub const TEAM_GPUS: &str = "requests.nvidia.com/gpu";

/// The RoleBinding of a profile's owner.
pub const OWNER_BINDING: &str = "namespaceAdmin";

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// Returns the RoleBinding, still without subjects, that lists a team's members with a role.
pub fn member_binding(role: AccessRole) -> Value {
    binding(&format!("team-{role}s"), role, &[])
}

/// Returns a RoleBinding that gives a role to `subjects`.
pub fn binding(name: &str, role: AccessRole, subjects: &[Value]) -> Value {
    let cluster_role = match role {
        AccessRole::Viewer => "view",
        AccessRole::Editor => "edit",
        AccessRole::Admin => "admin",
    };
    json!({
        "apiVersion": format!("{RBAC_GROUP}/v1"),
        "kind": "RoleBinding",
        "metadata": {"name": name},
        "roleRef": {"apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": cluster_role},
        "subjects": subjects,
    })
}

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
