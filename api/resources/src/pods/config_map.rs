//! ConfigMap (`v1`): texts and files that jobs refer to.

use muster_apimachinery::{Column, ResourceInfo};
use serde_json::{Value, json};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::entries::{self, Encoding};
use crate::resource::{Definition, Properties};
use crate::schema::{
    Field,
    Type::{Any, Flag},
    used,
};

/// The name of the ConfigMap that every `TrainerClient` of Kubeflow's SDK reads.
pub const TRAINER_INFO_NAME: &str = "kubeflow-trainer-public";
/// The namespace of that ConfigMap.
pub const TRAINER_INFO_NAMESPACE: &str = "kubeflow-system";

const DATA: Column = Column::integer("Data", |map, _| entries::count(map));

const FIELDS: &[Field] = &[used("data", Any), used("binaryData", Any), used("immutable", Flag)];

pub(crate) struct ConfigMap;

impl Definition for ConfigMap {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "ConfigMap",
                plural: "configmaps",
                singular: "configmap",
                short_names: &["cm"],
                ..ResourceInfo::NAMESPACED
            },
            columns: const { &[Column::NAME, DATA, Column::AGE] },
            fields: FIELDS,
            ..Properties::DEFAULT
        }
    }

    fn shipped(&self, _: &[&dyn Definition]) -> Vec<Value> {
        vec![json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": TRAINER_INFO_NAME, "namespace": TRAINER_INFO_NAMESPACE},
            "data": {"kubeflow_trainer_version": concat!("muster-", env!("CARGO_PKG_VERSION"))},
        })]
    }

    fn check(&self, map: &JsonCursor<'_>, findings: &mut Findings) {
        let data = map.field("data");
        let binary = map.field("binaryData");
        let texts = entries::check_entries(&data, Encoding::Text, findings);
        let bytes = entries::check_entries(&binary, Encoding::Base64, findings);
        entries::check_size(&data, texts + bytes, findings);
        for (key, value) in binary.entries() {
            if data.field(key).is_set() {
                findings.duplicate(value.path(), key, "the key is also in data");
            }
        }
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        entries::check_immutable(old, new, findings);
    }
}
