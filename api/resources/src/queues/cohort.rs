//! Cohort (`kueue.x-k8s.io`): a group of ClusterQueues and other cohorts that share unused quota.

use muster_apimachinery::{ResourceInfo, Subresource};
use muster_model::queues::Member;

use super::{Version, member};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, Properties};
use crate::schema::Type::{Object as Obj, Text};
use crate::schema::{Object, used};

static SPEC: Object = Object {
    name: "CohortSpec",
    fields: &[
        used("parentName", Text),
        used("resourceGroups", member::GROUPS),
        used("fairSharing", Obj(&member::FAIR_SHARING)),
    ],
};

pub(crate) struct Cohort(pub(crate) Version);

impl Definition for Cohort {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "Cohort",
                plural: "cohorts",
                singular: "cohort",
                subresources: &[Subresource::STATUS],
                ..self.0.info()
            },
            access: Access::Limiting,
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, cohort: &JsonCursor<'_>, findings: &mut Findings) {
        read(cohort, findings);
    }
}

pub(super) fn read(cohort: &JsonCursor<'_>, findings: &mut Findings) -> Member {
    let spec = cohort.field("spec");
    member::read(&spec, &spec.field("parentName"), findings)
}
