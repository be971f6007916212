//! Workload (`kueue.x-k8s.io`): a read-only view of a job's place in its queue.

use muster_apimachinery::{Column, ResourceInfo, Verb};
use muster_model::StatusConditions;
use serde_json::Value;

use super::Version;
use crate::resource::{Definition, Properties};
use crate::schema::{Type, used};
use crate::source::Source;
use crate::status::status_cell;

pub(crate) struct Workload;

impl Definition for Workload {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "Workload",
                plural: "workloads",
                singular: "workload",
                short_names: &["wl", "kwl", "kueueworkload", "kueueworkloads"],
                namespaced: true,
                verbs: Verb::READ,
                ..Version::V1Beta2.info()
            },
            source: Source::Workloads,
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Queue", "/spec/queueName"),
                    Column::at("Reserved in", "/status/admission/clusterQueue"),
                    Column::text("Admitted", |workload, _| condition(workload, "Admitted")),
                    Column::text("Finished", |workload, _| condition(workload, "Finished")),
                    Column::AGE,
                ]
            },
            fields: const { &[used("spec", Type::Any), used("status", Type::Any)] },
            ..Properties::DEFAULT
        }
    }
}

fn condition(workload: &Value, name: &str) -> Value {
    status_cell(StatusConditions::of(workload).find(name))
}
