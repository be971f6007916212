//! PipelineExperiment (`muster.dev/v1`): runs of pipelines that belong together. KFP calls it an
//! experiment.

use muster_apimachinery::{Column, ResourceInfo};

use crate::pipelines::pipeline_run::INFO;
use crate::resource::{Definition, Properties};
use crate::schema::Type::{Flag, Text};
use crate::schema::{Object, used};

static SPEC: Object = Object {
    name: "PipelineExperimentSpec",
    fields: &[used("displayName", Text), used("description", Text), used("archived", Flag)],
};

pub(crate) struct PipelineExperiment;

impl Definition for PipelineExperiment {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "PipelineExperiment",
                plural: "pipelineexperiments",
                singular: "pipelineexperiment",
                ..INFO
            },
            columns: const {
                &[Column::NAME, Column::at("Display Name", "/spec/displayName"), Column::AGE]
            },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }
}
