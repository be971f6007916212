//! WorkloadPriorityClass (`kueue.x-k8s.io`): a priority that a job names in a label.

use muster_apimachinery::{Column, ResourceInfo};
use muster_model::annotations::Scope;

use super::Version;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, Properties};
use crate::schema::Type::{Int32, Text};
use crate::schema::used;

pub(crate) struct WorkloadPriorityClass(pub(crate) Version);

impl Definition for WorkloadPriorityClass {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "WorkloadPriorityClass",
                plural: "workloadpriorityclasses",
                singular: "workloadpriorityclass",
                ..self.0.info()
            },
            access: Access::Public,
            columns: const {
                &[Column::NAME, Column::integer("Value", |class, _| class["value"].clone())]
            },
            fields: const { &[used("value", Int32), used("description", Text)] },
            annotation_scopes: &[Scope::PriorityClass],
            ..Properties::DEFAULT
        }
    }

    fn check(&self, class: &JsonCursor<'_>, findings: &mut Findings) {
        super::priority_class::check_users(class, findings);
        let value = class.field("value");
        if !value.is_set() {
            findings.required(value.path(), "set the priority of jobs in this class");
        }
    }
}
