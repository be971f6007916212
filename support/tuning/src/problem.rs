//! Validation errors for the description of a search.

/// A validation error and its location.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Problem {
    /// The part of the description that is invalid.
    pub place: Place,
    /// The message, in Katib's wording where Katib has one.
    pub text: String,
}

/// A part of a description.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// The algorithm's name, or its compatibility with the rest of the description.
    Algorithm,
    /// The setting of this name.
    Setting(String),
    /// The parameter of this name.
    Parameter(String),
    /// The number of trials.
    MaxTrials,
    /// The operations of an architecture search.
    Operations,
    /// The graph configuration of an architecture search.
    Graph,
}

impl Problem {
    pub(crate) fn new(place: Place, text: impl Into<String>) -> Self {
        Self { place, text: text.into() }
    }
}
