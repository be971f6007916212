//! StepResult (`muster.dev/v1`): the location of a pipeline step's result, for reuse by runs with
//! the same step. Its name is the step's cache key. Deleting it makes the step run again.

use muster_apimachinery::{Column, ResourceInfo};

use crate::pipelines::pipeline_run::INFO;
use crate::resource::{Definition, Properties};
use crate::schema::Type::Text;
use crate::schema::{Object, used};

static SPEC: Object = Object {
    name: "StepResultSpec",
    fields: &[used("step", Text), used("folder", Text), used("path", Text)],
};

pub(crate) struct StepResult;

impl Definition for StepResult {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "StepResult",
                plural: "stepresults",
                singular: "stepresult",
                ..INFO
            },
            columns: const { &[Column::NAME, Column::at("Step", "/spec/path"), Column::AGE] },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }
}
