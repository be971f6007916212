//! Errors in fields of a manifest. The types are those of
//! `k8s.io/apimachinery/pkg/util/validation/field`, so that clients can handle them.

use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The path of a field in a manifest, such as `spec.pytorchReplicaSpecs.Master.replicas`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FieldPath(String);

impl FieldPath {
    /// The manifest itself.
    pub fn root() -> Self {
        Self::default()
    }

    /// A field of this object. Names with special characters are put in brackets.
    pub fn field(&self, name: &str) -> Self {
        let plain = !name.is_empty()
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
        match (plain, self.0.is_empty()) {
            (true, true) => Self(name.to_owned()),
            (true, false) => Self(format!("{}.{name}", self.0)),
            (false, _) => Self(format!("{}[{name}]", self.0)),
        }
    }

    /// An item of this list.
    pub fn index(&self, index: usize) -> Self {
        Self(format!("{}[{index}]", self.0))
    }

    /// The same place in an object that is itself at a place.
    pub fn within(&self, parent: &Self) -> Self {
        let separator = if self.0.is_empty() || self.0.starts_with('[') { "" } else { "." };
        Self(format!("{}{separator}{}", parent.0, self.0))
    }

    /// Replaces the prefix `from` with `to`; `None` if the path has another prefix.
    pub fn rebase(&self, from: &Self, to: &Self) -> Option<Self> {
        let rest = self.0.strip_prefix(&from.0)?;
        let ends_there = rest.is_empty() || rest.starts_with(['.', '[']);
        ends_there.then(|| Self(format!("{}{rest}", to.0)))
    }

    /// The path as text; empty for the root.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "(document)" } else { &self.0 })
    }
}

/// What is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Problem {
    /// The field is required.
    Required,
    /// The value is invalid.
    Invalid {
        /// The value as written, shortened.
        value: String,
    },
    /// The value has another type than the field.
    WrongType {
        /// The type it should have.
        expected: String,
        /// The type it has.
        found: String,
    },
    /// The value is not one of the allowed ones.
    NotSupported {
        /// The value as written.
        value: String,
        /// The allowed values.
        supported: Vec<String>,
    },
    /// The field may not be set here.
    Forbidden,
    /// A value that must be unique occurs twice.
    Duplicate { value: String },
    /// There is too much of something.
    TooLong { limit: u64 },
    /// There is no such field.
    Unknown,
    /// The field can never change.
    Immutable,
}

/// An error in a field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{}: {}", self.path, self.description())]
pub struct FieldError {
    /// The field.
    pub path: FieldPath,
    /// What is wrong.
    pub problem: Problem,
    /// Why, and what to do.
    pub advice: String,
}

impl FieldError {
    /// One problem.
    pub fn new(path: FieldPath, problem: Problem, advice: impl Into<String>) -> Self {
        Self { path, problem, advice: advice.into() }
    }

    /// The problem and the advice, without the path.
    pub fn description(&self) -> String {
        match &*self.advice {
            "" => self.problem.to_string(),
            advice => format!("{}: {advice}", self.problem),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Required => f.write_str("required"),
            Self::Invalid { value } => write!(f, "invalid value {value}"),
            Self::WrongType { expected, found } => write!(f, "must be {expected}, found {found}"),
            Self::NotSupported { value, supported } => {
                write!(f, "unsupported value {value:?}; use one of: {}", supported.join(", "))
            }
            Self::Forbidden => f.write_str("forbidden"),
            Self::Duplicate { value } => write!(f, "duplicate value {value:?}"),
            Self::TooLong { limit } => write!(f, "too long, at most {limit} are allowed"),
            Self::Unknown => f.write_str("unknown field"),
            Self::Immutable => f.write_str("forbidden: is immutable"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_reads_as_place_problem_advice() {
        let path = FieldPath::root().field("spec").field("containers").index(0).field("image");
        let error = FieldError::new(path, Problem::Required, "name the image");
        assert_eq!(error.to_string(), "spec.containers[0].image: required: name the image");
        let odd = FieldPath::root().field("metadata").field("labels").field("a.b/c");
        assert_eq!(odd.as_str(), "metadata.labels[a.b/c]");
    }

    #[test]
    fn the_beginning_of_a_path_can_be_replaced() {
        let from = FieldPath::root().field("a").field("b");
        let to = FieldPath::root().field("c");
        let rebased = |path: FieldPath| path.rebase(&from, &to).map(|path| path.to_string());
        assert_eq!(rebased(from.clone()).as_deref(), Some("c"));
        assert_eq!(rebased(from.index(1).field("d")).as_deref(), Some("c[1].d"));
        assert_eq!(rebased(FieldPath::root().field("a").field("bc")), None);
        assert_eq!(rebased(FieldPath::root()), None);
    }
}
