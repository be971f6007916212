//! Cohort (`kueue.x-k8s.io`): a group of ClusterQueues and other cohorts that share unused quota.

use muster_apimachinery::{ResourceInfo, Subresource};
use muster_model::queues::Member;

use super::{Version, member};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition};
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
    fn info(&self) -> ResourceInfo {
        ResourceInfo {
            kind: "Cohort",
            plural: "cohorts",
            singular: "cohort",
            subresources: &[Subresource::STATUS],
            ..self.0.info()
        }
    }

    fn access(&self) -> Access {
        Access::Limiting
    }

    fn spec(&self) -> Option<&'static Object> {
        Some(&SPEC)
    }

    fn check(&self, cohort: &JsonCursor<'_>, findings: &mut Findings) {
        read(cohort, findings);
    }
}

pub(super) fn read(cohort: &JsonCursor<'_>, findings: &mut Findings) -> Member {
    let spec = cohort.field("spec");
    member::read(&spec, &spec.field("parentName"), findings)
}
