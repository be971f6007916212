//! PipelineExperiment (`muster.dev/v1`): runs of pipelines that belong together. KFP calls it an
//! experiment.

use muster_apimachinery::{Column, ResourceInfo};

use crate::pipelines::pipeline_run::INFO;
use crate::resource::Definition;
use crate::schema::Type::{Flag, Text};
use crate::schema::{Object, used};

static SPEC: Object = Object {
    name: "PipelineExperimentSpec",
    fields: &[used("displayName", Text), used("description", Text), used("archived", Flag)],
};

pub(crate) struct PipelineExperiment;

impl Definition for PipelineExperiment {
    fn info(&self) -> ResourceInfo {
        ResourceInfo {
            kind: "PipelineExperiment",
            plural: "pipelineexperiments",
            singular: "pipelineexperiment",
            ..INFO
        }
    }

    fn columns(&self) -> &'static [Column] {
        const { &[Column::NAME, Column::at("Display Name", "/spec/displayName"), Column::AGE] }
    }

    fn spec(&self) -> Option<&'static Object> {
        Some(&SPEC)
    }
}
