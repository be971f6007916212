//! The specs of Katib experiments (`kubeflow.org/v1beta1`), shared by admission and the
//! controllers.

mod collector;
mod condition;
pub(crate) mod experiment;
mod filter;
mod results;
mod search;
mod spec;
mod status;
pub(crate) mod suggestion;
mod template;
#[cfg(test)]
mod tests;
pub(crate) mod trial;
mod words;

pub use collector::{collector_job, is_started_by_shell};
pub use condition::{Match, find_match};
pub use filter::filter;
pub use results::{ExperimentResults, Measured, TrialResult};
pub use search::{UNAVAILABLE, description, settings, trial_folder};
pub use spec::{
    Algorithm, Assignment, Comparison, ConfigMapSource, ExperimentSpec, Objective, ObjectiveType,
    ResumePolicy, Setting, StoppingRule, Strategy, StrategyKind, TrialParameter, TrialSpec,
    TrialTemplate, additional_objectives,
};
pub use status::{
    BestObservation, ConditionType, Conditions, Counts, ExperimentStatus, Memory, Observation,
    Observed, Optimal, ParetoTrial, SuggestionStatus, TrialPhase, TrialStatus,
};
pub(crate) use template::{METADATA_REFERENCES, is_metadata_reference};
pub use template::{TemplateError, TemplateText, TrialName};

/// The qualified resource name of trials.
pub const TRIALS: &str = "trials.kubeflow.org";
/// The qualified resource name of experiments.
pub const EXPERIMENTS: &str = "experiments.kubeflow.org";
