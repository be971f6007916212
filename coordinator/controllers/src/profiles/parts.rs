//! The objects that make up a team. They have the names that Kubeflow gives them.

use muster_kinds::is_quota_key;
use muster_kinds::queues::{ChangeError, QueueChange, Team, nvidia_gpus};
use muster_kinds::teams::{OWNER_BINDING, TEAM_GPUS, binding, member_binding};
use muster_model::annotations::DEFAULT_GPUS;
use muster_model::{AccessRole, Namespace, ObjectMeta, Quantity};
use serde_json::{Value, json};

const QUOTA: &str = "kf-resource-quota";

/// One object of a team.
pub(super) struct Part {
    pub(super) manifest: Value,
    /// Whether it is deleted with the profile.
    pub(super) is_owned: bool,
    pub(super) managed: Managed,
}

/// What follows the profile in an object. Admins may change everything else.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Managed {
    Nothing,
    /// The field at this path.
    Field(&'static [&'static str]),
    /// The number of GPUs in all flavors of a ClusterQueue together.
    Gpus(u64),
}

impl Managed {
    /// Makes an object follow the profile. `wanted` is the object as it would be created.
    pub(super) fn restore(self, object: &mut Value, wanted: &Value) -> Result<(), ChangeError> {
        match self {
            Self::Field(path) => {
                let wanted = path.iter().fold(wanted, |value, name| &value[*name]);
                *path.iter().fold(object, |value, name| &mut value[*name]) = wanted.clone();
            }
            Self::Gpus(count) if nvidia_gpus(object) != count => {
                QueueChange::of_nvidia_gpus(count).apply(object)?;
            }
            Self::Gpus(_) | Self::Nothing => {}
        }
        Ok(())
    }
}

impl Part {
    fn owned(manifest: Value, managed: Managed) -> Self {
        Self { manifest, is_owned: true, managed }
    }

    pub(super) fn name(&self) -> &str {
        self.manifest.name()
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
        Part { manifest, is_owned: !is_adopted, managed: Managed::Nothing },
        Part::owned(
            binding(OWNER_BINDING, AccessRole::Admin, &[owner]),
            Managed::Field(&["subjects"]),
        ),
    ];
    for role in [AccessRole::Viewer, AccessRole::Editor, AccessRole::Admin] {
        parts.push(Part::owned(member_binding(role), Managed::Nothing));
    }

    for role in [AccessRole::Viewer, AccessRole::Editor] {
        let name = format!("default-{role}");
        let account =
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});
        let subject = json!({"kind": "ServiceAccount", "name": name, "namespace": namespace});
        parts.push(Part::owned(account, Managed::Nothing));
        parts.push(Part::owned(binding(&name, role, &[subject]), Managed::Nothing));
    }

    let mut limits = spec["resourceQuotaSpec"]["hard"].as_object().cloned().unwrap_or_default();
    if limits.is_empty() {
        return parts;
    }

    limits.retain(|name, _| name != TEAM_GPUS && is_quota_key(name));
    let quota = json!({
        "apiVersion": "v1",
        "kind": "ResourceQuota",
        "metadata": {"name": QUOTA},
        "spec": {"hard": limits},
    });
    parts.push(Part::owned(quota, Managed::Field(&["spec"])));
    parts.extend(team_gpus(spec).into_iter().flat_map(|gpus| queue(namespace, gpus)));
    parts
}

/// Whether an object is a part that only a team with limits has.
pub(super) fn is_optional(team: &str, kind: &str, name: &str) -> bool {
    [("ResourceQuota", QUOTA), ("ClusterQueue", team), ("LocalQueue", "default")]
        .contains(&(kind, name))
}

/// Returns the number of GPUs in the spec of a profile, if it has one.
pub fn team_gpus(spec: &Value) -> Option<u64> {
    let quantity = spec["resourceQuotaSpec"]["hard"].get(TEAM_GPUS)?;
    let text = quantity.as_str().map_or_else(|| quantity.to_string(), ToOwned::to_owned);
    text.parse::<Quantity>().ok()?.units()
}

fn queue(namespace: &Namespace, gpus: u64) -> [Part; 3] {
    let team = Team { name: namespace.as_str(), namespace: namespace.as_str() };
    let mut cluster_queue = team.cluster_queue();
    QueueChange::of_nvidia_gpus(gpus)
        .apply(&mut cluster_queue)
        .expect("a queue without quotas accepts any quota");

    // A whole node may exceed the quota, and members cannot see the size of the nodes.
    let mut local_queue = team.local_queue();
    local_queue.set_annotation(DEFAULT_GPUS, gpus.min(1).to_string());
    [
        // All teams share the flavor.
        Part { manifest: Team::flavor(), is_owned: false, managed: Managed::Nothing },
        Part::owned(cluster_queue, Managed::Gpus(gpus)),
        Part::owned(local_queue, Managed::Field(&["spec", "clusterQueue"])),
    ]
}
