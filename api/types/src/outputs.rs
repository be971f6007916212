//! What a step of a pipeline returns.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{GangSpec, MetricsSource, MetricsSpec, Millis, Rank};

/// See `error_metric` of [`MetricsSource::Files`].
const ERROR_METRIC: &str = "/trouble";

/// The outputs of a step, which its shim reads when the main container has ended.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StepOutputs {
    /// The contents of the requested files that exist, by their names. A folder reads as its
    /// entries, joined by `/`.
    pub values: BTreeMap<String, String>,
    /// Why the values are incomplete: the last lines of a program that has failed, or that a file
    /// is too large.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl StepOutputs {
    /// Returns the specification that makes a shim read these paths, by name.
    pub fn request(paths: BTreeMap<String, String>) -> MetricsSpec {
        MetricsSpec {
            rank: Rank(0),
            names: paths.keys().cloned().chain([ERROR_METRIC.to_owned()]).collect(),
            source: MetricsSource::Files { paths, error_metric: ERROR_METRIC.into() },
            interval: Millis(0),
        }
    }
}

impl GangSpec {
    /// Whether the gang reports [`StepOutputs`] in place of metrics.
    pub fn has_outputs(&self) -> bool {
        self.metrics.as_ref().is_some_and(|spec| matches!(spec.source, MetricsSource::Files { .. }))
    }
}
