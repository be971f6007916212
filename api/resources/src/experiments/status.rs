//! The statuses of experiments, trials and suggestions, in Katib's format.

mod conditions;
mod experiment;
mod trial;

use serde::{Deserialize, Serialize};

pub use self::conditions::{ConditionType, Conditions};
pub use self::experiment::{
    BestObservation, Counts, ExperimentStatus, Memory, Optimal, ParetoTrial,
};
pub use self::trial::{Observation, Observed, TrialPhase, TrialStatus};
use crate::status::ResourceStatus;

/// The `status` of a Suggestion, except for the list of suggestions, which is added when it is
/// shown.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SuggestionStatus {
    pub start_time: Option<String>,
    pub completion_time: Option<String>,
    pub suggestion_count: u64,
    pub conditions: Conditions,
}

impl ResourceStatus for SuggestionStatus {}
