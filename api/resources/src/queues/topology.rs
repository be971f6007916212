//! Topology (`kueue.x-k8s.io`): the node labels that name blocks, racks and other domains.

use muster_apimachinery::ResourceInfo;
use muster_model::{LABEL_KEY, is_label_key};

use super::Version;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, Properties};
use crate::schema::Type::{List, Object as Obj, Text};
use crate::schema::{Object, used};

/// Kueue's limit for the levels of a topology.
const MAX_LEVELS: usize = 16;

const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

static SPEC: Object =
    Object { name: "TopologySpec", fields: &[used("levels", List(&Obj(&LEVEL)))] };

static LEVEL: Object = Object { name: "TopologyLevel", fields: &[used("nodeLabel", Text)] };

pub(crate) struct Topology(pub(crate) Version);

impl Definition for Topology {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "Topology",
                plural: "topologies",
                singular: "topology",
                ..self.0.info()
            },
            access: Access::Limiting,
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, topology: &JsonCursor<'_>, findings: &mut Findings) {
        read(topology, findings);
    }
}

pub(super) fn read(topology: &JsonCursor<'_>, findings: &mut Findings) -> Vec<String> {
    let list = topology.field("spec").field("levels");
    let count = list.items().count();
    if !(1..=MAX_LEVELS).contains(&count) {
        let advice = format!("list 1 to {MAX_LEVELS} node labels, from the widest domain down");
        findings.required(list.path(), advice);
    }
    let mut levels: Vec<String> = Vec::new();
    for level in list.items().take(MAX_LEVELS) {
        let field = level.field("nodeLabel");
        let label = field.text().unwrap_or_default();
        if !is_label_key(label) {
            findings.invalid(field.path(), label, LABEL_KEY);
        } else if levels.iter().any(|earlier| earlier == label) {
            findings.duplicate(field.path(), label, "each level needs its own label");
        } else if label == HOSTNAME_LABEL && levels.len() + 1 < count {
            findings.invalid(field.path(), label, "can only be the last level");
        }
        levels.push(label.to_owned());
    }
    levels
}
