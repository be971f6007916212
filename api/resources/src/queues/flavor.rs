//! ResourceFlavor (`kueue.x-k8s.io`): a kind of node, such as those with one model of GPU.

use muster_apimachinery::ResourceInfo;
use muster_model::Taint;
use muster_model::queues::Flavor;

use super::{Version, reference};
use crate::metadata;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods;
use crate::resource::{Access, Definition, Properties};
use crate::schema;
use crate::schema::Type::{List, Map, Object as Obj, Text};
use crate::schema::{Object, descriptive, used};

static SPEC: Object = Object {
    name: "ResourceFlavorSpec",
    fields: &[
        used("nodeLabels", Map(&Text)),
        used("nodeTaints", List(&Obj(&TAINT))),
        used("tolerations", List(&Obj(&schema::TOLERATION))),
        used("topologyName", Text),
    ],
};

static TAINT: Object = Object {
    name: "Taint",
    fields: &[
        used("key", Text),
        used("value", Text),
        used("effect", Text),
        descriptive("timeAdded", Text),
    ],
};

pub(crate) struct ResourceFlavor(pub(crate) Version);

impl Definition for ResourceFlavor {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "ResourceFlavor",
                plural: "resourceflavors",
                singular: "resourceflavor",
                short_names: &["flavor", "flavors", "rf"],
                ..self.0.info()
            },
            access: Access::Limiting,
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, flavor: &JsonCursor<'_>, findings: &mut Findings) {
        read(flavor, findings);
    }
}

pub(super) fn read(flavor: &JsonCursor<'_>, findings: &mut Findings) -> Flavor {
    let spec = flavor.field("spec");
    let labels = spec.field("nodeLabels");
    metadata::check_labels(&labels, findings);
    let taints = spec.field("nodeTaints");
    Flavor {
        node_labels: labels.text_map(),
        node_taints: taints.items().filter_map(|item| taint(&item, findings)).collect(),
        tolerations: pods::nodes::tolerations(&spec.field("tolerations"), findings),
        topology: reference(&spec.field("topologyName"), findings),
    }
}

fn taint(item: &JsonCursor<'_>, findings: &mut Findings) -> Option<Taint> {
    let text = |field: &str| item.field(field).text().unwrap_or_default();
    let effect = text("effect").parse();
    let taint = effect.and_then(|effect| Taint::new(text("key"), text("value"), effect));
    taint.map_err(|error| findings.forbidden(item.path(), error.to_string())).ok()
}
