//! The reasons why an experiment cannot start trials.

use muster_kinds::UnreadableStatus;
use muster_kinds::experiments::TemplateError;
use muster_model::annotations::LEARN_FROM;
use muster_tuning::Problem;

use super::trial::SHARED_LABEL;
use super::warm_start::LEARNING_ALGORITHMS;
use crate::admission::{AdmissionError, join};
use crate::question::Question;

/// Why an experiment starts no trials now.
#[derive(Debug, thiserror::Error)]
pub(super) enum StartError {
    #[error("the suggestion service has not answered yet")]
    Unanswered(Question),
    #[error(transparent)]
    Unreadable(#[from] UnreadableStatus),
    #[error("{0}")]
    ServiceUnavailable(String),
    #[error("{0}")]
    ServiceRefused(String),
    #[error("{}", join(.0))]
    InvalidSearch(Vec<Problem>),
    #[error(
        "{algorithm} cannot learn from {experiment}, named in {LEARN_FROM}; use one of {}",
        LEARNING_ALGORITHMS.join(", ")
    )]
    CannotLearn { algorithm: String, experiment: String },
    #[error("the experiment {name}, named in {LEARN_FROM}, does not exist")]
    MissingExperiment { name: String },
    #[error("ConfigMap {name} does not exist")]
    MissingConfigMap { name: String },
    #[error(
        "ConfigMap {name} does not exist, or is not shared with other namespaces by the label \
         {}={}",
        SHARED_LABEL.0,
        SHARED_LABEL.1
    )]
    MissingSharedConfigMap { name: String },
    #[error("ConfigMap {name} has no entry {entry}")]
    MissingTemplate { name: String, entry: String },
    #[error("{source}")]
    InvalidTemplate { source: TemplateError, is_inline: bool },
    #[error("the job of a trial with {assignments} is invalid: {source}")]
    InvalidJob { assignments: String, source: Box<AdmissionError>, is_inline: bool },
}

impl StartError {
    /// Returns whether the experiment fails. Otherwise it waits for the cause to go away.
    pub(super) fn is_permanent(&self) -> bool {
        match self {
            Self::ServiceRefused(_) | Self::InvalidSearch(_) | Self::CannotLearn { .. } => true,
            // A template in a ConfigMap can be fixed while the experiment waits.
            Self::InvalidTemplate { is_inline, .. } | Self::InvalidJob { is_inline, .. } => {
                *is_inline
            }
            Self::Unanswered(_)
            | Self::Unreadable(_)
            | Self::ServiceUnavailable(_)
            | Self::MissingExperiment { .. }
            | Self::MissingConfigMap { .. }
            | Self::MissingSharedConfigMap { .. }
            | Self::MissingTemplate { .. } => false,
        }
    }
}
