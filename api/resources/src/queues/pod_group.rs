//! PodGroup (`scheduling.k8s.io/v1beta1`): gang fields for the jobs whose pods name it in
//! `schedulingGroup`.

use muster_apimachinery::ResourceInfo;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::queues::scheduling::group::{self, POD_GROUP_SPEC};
use crate::resource::{Definition, Properties};

pub(crate) struct PodGroup;

impl Definition for PodGroup {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "scheduling.k8s.io",
                version: "v1beta1",
                kind: "PodGroup",
                plural: "podgroups",
                singular: "podgroup",
                ..ResourceInfo::NAMESPACED
            },
            spec: Some(&POD_GROUP_SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, pod_group: &JsonCursor<'_>, findings: &mut Findings) {
        group::check(&pod_group.field("spec"), findings);
    }

    /// Jobs read the group when they are submitted, and would not notice a change.
    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        if old.field("spec").value() != new.field("spec").value() {
            findings.forbidden(new.field("spec").path(), "may not be changed in an update");
        }
    }
}
