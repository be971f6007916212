//! The spec of a run, together with its parsed pipeline.

use std::sync::Arc;

use muster_kinds::pipelines::RunSpec;
use muster_pipelines::{Pipeline, Platform, Problems};
use serde::Deserialize;

/// The spec of a run whose pipeline has been parsed and validated.
#[derive(Debug, Deserialize)]
#[serde(try_from = "RunSpec")]
pub(super) struct ParsedRun {
    pub(super) spec: RunSpec,
    pub(super) pipeline: Pipeline,
    pub(super) platform: Arc<Platform>,
}

impl TryFrom<RunSpec> for ParsedRun {
    type Error = Problems;

    fn try_from(spec: RunSpec) -> Result<Self, Problems> {
        let pipeline = Pipeline::read(&spec.pipeline_spec)?;
        let platform = Arc::new(Platform::read(&spec.platform_spec));
        Ok(Self { spec, pipeline, platform })
    }
}
