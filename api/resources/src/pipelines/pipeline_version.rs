//! PipelineVersion (`pipelines.kubeflow.org/v2beta1`): a compiled pipeline that was uploaded, as
//! upstream has it.

use muster_apimachinery::{Column, ResourceInfo};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pipelines::pipeline::INFO;
use crate::pipelines::pipeline_run::check_pipeline;
use crate::resource::{Definition, Properties};
use crate::schema::Type::{Any, Map, Text};
use crate::schema::{Object, used};

static SPEC: Object = Object {
    name: "PipelineVersionSpec",
    fields: &[
        used("pipelineName", Text),
        used("displayName", Text),
        used("description", Text),
        used("codeSourceURL", Text),
        used("pipelineSpecURI", Text),
        used("tags", Map(&Text)),
        used("pipelineSpec", Any),
        used("platformSpec", Any),
    ],
};

pub(crate) struct PipelineVersion;

impl Definition for PipelineVersion {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "PipelineVersion",
                plural: "pipelineversions",
                singular: "pipelineversion",
                ..INFO
            },
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Pipeline", "/spec/pipelineName"),
                    Column::AGE,
                    Column::at("Description", "/spec/description").wide(),
                ]
            },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, version: &JsonCursor<'_>, findings: &mut Findings) {
        let spec = version.field("spec");
        let pipeline = spec.field("pipelineName");
        if pipeline.nonempty().is_none() {
            findings.required(pipeline.path(), "the name of the Pipeline that it is a version of");
        }
        check_pipeline(&spec, findings);
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        for field in ["pipelineName", "pipelineSpec", "platformSpec"] {
            let old = old.field("spec").field(field);
            let new = new.field("spec").field(field);
            if old.value() != new.value() {
                findings.forbidden(new.path(), "a version cannot change; upload a new one");
            }
        }
    }
}
