//! The objects that make up a team. They have the names that Kubeflow gives them.

use muster_kinds::is_quota_key;
use muster_kinds::queues::Team;
use muster_model::annotations::DEFAULT_GPUS;
use muster_model::{AccessRole, Namespace, Quantity};
use serde_json::{Value, json};

/// The key of a profile's quota that becomes the size of its queue, so that further jobs wait
/// instead of being refused.
pub const TEAM_GPUS: &str = "requests.nvidia.com/gpu";

/// The RoleBinding of a profile's owner.
pub const OWNER_BINDING: &str = "namespaceAdmin";

const QUOTA: &str = "kf-resource-quota";
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// One object of a team.
pub(super) struct Part {
    pub(super) manifest: Value,
    /// Whether it is deleted with the profile.
    pub(super) is_owned: bool,
    /// The path of the field that follows the profile, or empty. Admins may change all others.
    pub(super) managed_field: &'static [&'static str],
}

impl Part {
    fn owned(manifest: Value, managed_field: &'static [&'static str]) -> Self {
        Self { manifest, is_owned: true, managed_field }
    }

    pub(super) fn name(&self) -> &str {
        self.manifest["metadata"]["name"].as_str().unwrap_or_default()
    }
}

/// Returns the objects for a profile's spec, starting with the namespace.
pub(super) fn of_team(namespace: &Namespace, spec: &Value, is_adopted: bool) -> Vec<Part> {
    let mut owner = spec["owner"].clone();
    if owner["kind"].is_null() {
        owner["kind"] = "User".into();
    }

    let manifest = json!({
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {
            "name": namespace,
            "labels": {"app.kubernetes.io/part-of": "kubeflow-profile"},
        },
    });

    let mut parts = vec![
        Part { manifest, is_owned: !is_adopted, managed_field: &[] },
        Part::owned(binding(OWNER_BINDING, AccessRole::Admin, &[owner]), &["subjects"]),
    ];
    for role in [AccessRole::Viewer, AccessRole::Editor, AccessRole::Admin] {
        parts.push(Part::owned(member_binding(role), &[]));
    }

    for role in [AccessRole::Viewer, AccessRole::Editor] {
        let name = format!("default-{role}");
        let account =
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});
        let subject = json!({"kind": "ServiceAccount", "name": name, "namespace": namespace});
        parts.push(Part::owned(account, &[]));
        parts.push(Part::owned(binding(&name, role, &[subject]), &[]));
    }

    let mut limits = spec["resourceQuotaSpec"]["hard"].as_object().cloned().unwrap_or_default();
    if limits.is_empty() {
        return parts;
    }

    let gpus = limits.get(TEAM_GPUS).and_then(count);
    limits.retain(|name, _| name != TEAM_GPUS && is_quota_key(name));
    let quota = json!({
        "apiVersion": "v1",
        "kind": "ResourceQuota",
        "metadata": {"name": QUOTA},
        "spec": {"hard": limits},
    });
    parts.push(Part::owned(quota, &["spec"]));
    parts.extend(gpus.into_iter().flat_map(|gpus| queue(namespace, gpus)));
    parts
}

/// Whether an object is a part that only a team with limits has.
pub(super) fn is_optional(team: &str, kind: &str, name: &str) -> bool {
    [("ResourceQuota", QUOTA), ("ClusterQueue", team), ("LocalQueue", "default")]
        .contains(&(kind, name))
}

fn count(quantity: &Value) -> Option<u64> {
    let text = quantity.as_str().map_or_else(|| quantity.to_string(), ToOwned::to_owned);
    text.parse::<Quantity>().ok()?.units()
}

fn queue(namespace: &Namespace, gpus: u64) -> impl Iterator<Item = Part> {
    let team =
        Team { name: namespace.to_string(), namespace: namespace.to_string(), ..Team::default() };
    team.with_gpus(gpus).manifests().into_iter().map(move |mut manifest| {
        match manifest["kind"].as_str() {
            Some("ClusterQueue") => Part::owned(manifest, &["spec", "resourceGroups"]),
            Some("LocalQueue") => {
                // A whole node may exceed the quota, and members cannot see the size of the nodes.
                manifest["metadata"]["annotations"][DEFAULT_GPUS] = gpus.min(1).to_string().into();
                Part::owned(manifest, &["spec", "clusterQueue"])
            }
            // All teams share the flavor.
            _ => Part { manifest, is_owned: false, managed_field: &[] },
        }
    })
}

/// Returns the RoleBinding, still without subjects, that lists a team's members with a role.
pub fn member_binding(role: AccessRole) -> Value {
    binding(&format!("team-{role}s"), role, &[])
}

fn binding(name: &str, role: AccessRole, subjects: &[Value]) -> Value {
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
