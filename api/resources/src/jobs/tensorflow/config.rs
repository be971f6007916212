//! Builds `TF_CONFIG`, which tells TensorFlow's cluster resolver the cluster and the current task.
//!
//! The formats follow `pkg/controller.v1/tensorflow/tensorflow.go`: the whole cluster or, with
//! dynamic workers, only the part that the replica needs. A job with one replica gets no
//! `TF_CONFIG`.

use muster_model::{Part, PeerPart, RoleIndex, RoleName, Template, Variable};

use super::{PS, WORKER};
use crate::jobs::injection::{own_peer, peers};
use crate::jobs::roles::{self, ReplicaSpec};

/// The roles that `TF_CONFIG` lists.
pub(super) struct Cluster {
    /// Types in lower case, by name.
    types: Vec<(String, RoleIndex)>,
    total: u32,
    dynamic: bool,
}

impl Cluster {
    pub(super) fn of(replica_specs: &[ReplicaSpec<'_>], dynamic: bool) -> Self {
        let listed = replica_specs.iter().filter_map(|replica_spec| {
            let name = RoleName(replica_spec.role.to_owned()).lower();
            Some((name, roles::index_of(replica_specs, replica_spec.role)?))
        });
        let mut types: Vec<_> = listed.collect();
        types.sort();
        Self { types, total: roles::total(replica_specs), dynamic }
    }

    /// Returns `TF_CONFIG` for a role, or `None` if the job has only one replica.
    pub(super) fn config_of(&self, role: &str) -> Option<Template> {
        if self.total == 1 {
            return None;
        }
        let mut parts = vec![text("{\"cluster\":{")];
        if self.dynamic {
            self.sparse(role, &mut parts)
        } else {
            self.whole(&mut parts)
        }
        let name = RoleName(role.to_owned()).lower();
        parts.push(text(&format!("}},\"task\":{{\"type\":\"{name}\",\"index\":")));
        parts.push(Part::Hole(Variable::RoleIndex));
        let end = if self.dynamic { "}}" } else { "},\"environment\":\"cloud\"}" };
        parts.push(text(end));
        Some(Template(parts))
    }

    fn whole(&self, parts: &mut Vec<Part>) {
        for (index, (name, role)) in self.types.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            parts.push(text(&format!("{comma}\"{name}\":[")));
            parts.push(peers(*role, &quoted_endpoint(), ","));
            parts.push(text("]"));
        }
    }

    /// A worker sees itself and all parameter servers, a parameter server sees itself, and the
    /// others see nobody.
    fn sparse(&self, role: &str, parts: &mut Vec<Part>) {
        parts.push(text("\"worker\":{"));
        if role == WORKER {
            let key = [peer_text("\""), PeerPart::Index, peer_text("\":")];
            parts.push(own_peer(&[&key[..], &quoted_endpoint()].concat()));
        }
        parts.push(text("},\"ps\":["));
        let servers = self.types.iter().find(|(name, _)| name.eq_ignore_ascii_case(PS));
        match (role, servers) {
            (WORKER, Some((_, servers))) => parts.push(peers(*servers, &quoted_endpoint(), ",")),
            (PS, _) => parts.push(own_peer(&quoted_endpoint())),
            _ => {}
        }
        parts.push(text("]"));
    }
}

fn quoted_endpoint() -> [PeerPart; 5] {
    [peer_text("\""), PeerPart::Host, peer_text(":"), PeerPart::Port, peer_text("\"")]
}

fn text(text: &str) -> Part {
    Part::Text(text.to_owned())
}

fn peer_text(text: &str) -> PeerPart {
    PeerPart::Text(text.to_owned())
}
