//! Progress reports of programs.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// A program's latest report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// When it was received, by the clock of its node.
    pub at: Timestamp,
    /// The `trainerStatus` of a TrainJob (`trainer.kubeflow.org/v1alpha1`), in JSON.
    pub json: String,
}
