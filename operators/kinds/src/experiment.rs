//! Experiments (`kubeflow.org/v1beta1`, as Katib has them): what their specifications mean, for whoever checks them and for the
//! controllers that act on them.

mod condition;
mod filter;
mod search;
mod spec;
mod template;
#[cfg(test)]
mod tests;

pub use condition::{Match, find_match};
pub use filter::filter;
pub use search::{counted, description, settings};
pub use spec::{
    Algorithm, Assignment, Comparison, ConfigMapSource, ExperimentSpec, Objective, ObjectiveType,
    ResumePolicy, Setting, StoppingRule, Strategy, StrategyKind, TrialParameter, TrialSpec,
    TrialTemplate, further_objectives,
};
pub(crate) use template::{META, is_meta};
pub use template::{TemplateError, TemplateText, TrialName};

/// How trials are stored.
pub const TRIALS: &str = "trials.kubeflow.org";
/// The same of experiments.
pub const EXPERIMENTS: &str = "experiments.kubeflow.org";
