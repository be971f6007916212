//! Builds `MX_CONFIG`: the address and port of every replica, a label for each type, and the
//! current task (`pkg/controller.v1/mxnet/mxnet.go` at v1.8.1).

use muster_model::{Part, PeerPart, RoleIndex, RoleName, Template, Variable};

use crate::jobs::injection::peers;
use crate::jobs::roles::{self, ReplicaSpec};

/// The pod template annotation that provides a type's value in `labels`.
const LABEL: &str = "tuner-server-key";

/// A replica type that has replicas.
struct ReplicaType {
    /// Its name in lower case.
    name: String,
    role: RoleIndex,
    label: String,
}

/// All replicas.
pub(super) struct Cluster {
    /// Sorted by name.
    types: Vec<ReplicaType>,
}

impl Cluster {
    pub(super) fn of(replica_specs: &[ReplicaSpec<'_>]) -> Self {
        let listed = replica_specs.iter().filter_map(|replica_spec| {
            Some(ReplicaType {
                name: RoleName(replica_spec.role.to_owned()).lower(),
                role: roles::index_of(replica_specs, replica_spec.role)?,
                label: replica_spec.pod.annotations.get(LABEL).cloned().unwrap_or_default(),
            })
        });
        let mut types: Vec<ReplicaType> = listed.collect();
        types.sort_by(|a, b| a.name.cmp(&b.name));
        Self { types }
    }

    /// Returns `MX_CONFIG` for a replica type, given in lower case.
    pub(super) fn config_of(&self, role: &str) -> Template {
        let mut parts = vec![text("{\"cluster\":{".to_owned())];
        for (index, listed) in self.types.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            parts.push(text(format!("{comma}\"{}\":[", listed.name)));
            parts.push(peers(listed.role, &address_and_port(), ","));
            parts.push(text("]".to_owned()));
        }
        let labels: Vec<String> = self
            .types
            .iter()
            .map(|listed| format!("\"{}\":{}", listed.name, serde_json::json!(listed.label)))
            .collect();
        parts.push(text(format!(
            "}},\"labels\":{{{}}},\"task\":{{\"type\":\"{role}\",\"index\":",
            labels.join(",")
        )));
        parts.push(Part::Hole(Variable::RoleIndex));
        parts.push(text("}}".to_owned()));
        Template(parts)
    }
}

fn address_and_port() -> [PeerPart; 5] {
    let text = |text: &str| PeerPart::Text(text.to_owned());
    [text("{\"url\":\""), PeerPart::Address, text("\",\"port\":"), PeerPart::Port, text("}")]
}

fn text(text: String) -> Part {
    Part::Text(text)
}
