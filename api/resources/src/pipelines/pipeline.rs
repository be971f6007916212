//! Pipeline (`pipelines.kubeflow.org/v2beta1`): groups the versions of an uploaded pipeline, as
//! upstream does.

use muster_apimachinery::{Column, ResourceInfo};

use crate::resource::{Definition, Properties};
use crate::schema::Type::{Map, Text};
use crate::schema::{Object, used};

/// The group and the version that upstream has for uploaded pipelines.
pub(crate) const INFO: ResourceInfo = ResourceInfo {
    group: "pipelines.kubeflow.org",
    version: "v2beta1",
    categories: &["pipelines"],
    ..ResourceInfo::NAMESPACED
};

static SPEC: Object = Object {
    name: "PipelineSpec",
    fields: &[used("displayName", Text), used("description", Text), used("tags", Map(&Text))],
};

pub(crate) struct Pipeline;

impl Definition for Pipeline {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "Pipeline",
                plural: "pipelines",
                singular: "pipeline",
                ..INFO
            },
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Display Name", "/spec/displayName"),
                    Column::AGE,
                    Column::at("Description", "/spec/description").wide(),
                ]
            },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }
}
