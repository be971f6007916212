//! Validated names of jobs, namespaces and nodes.
//!
//! The rules are those of Kubernetes (`k8s.io/apimachinery/pkg/util/validation`): a DNS-1123 label
//! for namespaces, and a DNS-1123 subdomain for nodes and jobs. Most kinds of jobs want a DNS-1035
//! label, because their replicas' names are host names.

use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Why a name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NameError {
    /// Not a DNS-1035 label.
    #[error("{0:?} {rule}", rule = self.rule())]
    Label(String),
    /// Not a DNS-1123 label.
    #[error("{0:?} {rule}", rule = self.rule())]
    Namespace(String),
    /// Not a DNS-1123 subdomain.
    #[error("{0:?} {rule}", rule = self.rule())]
    Subdomain(String),
}

impl NameError {
    /// The rule that the name breaks, for messages that already show the name.
    pub fn rule(&self) -> &'static str {
        match self {
            Self::Label(_) => {
                "must be at most 63 lower-case letters, digits or '-', start with a letter and end \
                 with a letter or digit"
            }
            Self::Namespace(_) => {
                "must be at most 63 lower-case letters, digits or '-', starting and ending with a \
                 letter or digit"
            }
            Self::Subdomain(_) => {
                "must be at most 253 lower-case letters, digits, '-' or '.', each part starting \
                 and ending with a letter or digit"
            }
        }
    }
}

/// Whether a text is a DNS-1035 label.
pub fn is_dns1035_label(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_lowercase()) && is_dns1123_label(text)
}

/// Whether a text is a DNS-1123 label.
fn is_dns1123_label(text: &str) -> bool {
    let edge = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = text.as_bytes();
    (1..=63).contains(&bytes.len())
        && bytes.iter().all(|b| edge(*b) || *b == b'-')
        && edge(bytes[0])
        && edge(bytes[bytes.len() - 1])
}

/// Whether a text is a DNS-1123 subdomain.
pub fn is_dns1123_subdomain(text: &str) -> bool {
    text.len() <= 253 && text.split('.').all(is_dns1123_label)
}

macro_rules! checked_name {
    ($(#[$doc:meta])* $name:ident, $check:path, $error:path) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(String);

        impl $name {
            /// Checks a name.
            ///
            /// # Errors
            /// If the text does not follow the type's rule.
            pub fn new(text: impl Into<String>) -> Result<Self, NameError> {
                let text = text.into();
                if $check(&text) { Ok(Self(text)) } else { Err($error(text)) }
            }

            /// The name as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

checked_name!(
    /// A job's name: a DNS-1123 subdomain.
    JobName,
    is_dns1123_subdomain,
    NameError::Subdomain
);
checked_name!(
    /// A namespace: a DNS-1123 label.
    Namespace,
    is_dns1123_label,
    NameError::Namespace
);
checked_name!(
    /// A node's name: a DNS-1123 subdomain, unique in the cluster.
    NodeName,
    is_dns1123_subdomain,
    NameError::Subdomain
);

/// Counts the jobs that have had one name, from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RunNumber(pub u32);

impl RunNumber {
    /// The number of a job that has replaced no other.
    pub const FIRST: Self = Self(1);

    /// Splits `train@2` into the job's name and the number. Any other text has no number.
    pub fn split(text: &str) -> (&str, Option<Self>) {
        let Some((name, digits)) = text.split_once('@') else { return (text, None) };
        match digits.parse() {
            Ok(number) if !digits.starts_with(['0', '+']) => (name, Some(Self(number))),
            _ => (text, None),
        }
    }
}

impl JobName {
    /// Checks the name in a look-up, which may also be that of a run, such as `train@2`.
    ///
    /// # Errors
    /// If no job can have the name.
    pub fn for_lookup(text: &str) -> Result<Self, NameError> {
        let (name, _) = RunNumber::split(text);
        Self::new(name).map(|_| Self(text.to_owned()))
    }

    /// Returns the name of one run, which no new job can take.
    #[must_use]
    pub fn with_run(&self, number: RunNumber) -> Self {
        Self(format!("{}@{}", self.without_run(), number.0))
    }

    /// Returns the name under which the job was submitted.
    #[must_use]
    pub fn without_run(&self) -> Self {
        Self(RunNumber::split(&self.0).0.to_owned())
    }

    /// Returns the number in a name such as `train@2`.
    pub fn run(&self) -> Option<RunNumber> {
        RunNumber::split(&self.0).1
    }
}

impl Namespace {
    /// The namespace of objects that do not specify one.
    pub fn default_namespace() -> Self {
        Self("default".into())
    }
}

/// The kind of a job, such as `PyTorchJob`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct JobKind(pub String);

impl JobKind {
    /// The kind of the jobs that run a Ray cluster.
    pub const RAY: &str = "RayJob";
}

/// Identifies a job: its kind, namespace and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{kind} {namespace}/{name}")]
pub struct JobKey {
    /// The namespace; first, so that keys are ordered by namespace.
    pub namespace: Namespace,
    pub kind: JobKind,
    pub name: JobName,
}

impl JobKey {
    /// Whether a later run has taken the name of the job that is stored under this key.
    pub fn is_earlier_run(&self) -> bool {
        self.name.run().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_has_one_spelling_that_no_new_job_can_take() {
        let name = JobName::for_lookup("train@12").unwrap();
        assert_eq!(name.run(), Some(RunNumber(12)));
        assert_eq!(name.without_run().with_run(RunNumber(12)), name);
        assert!(JobName::new("train@12").is_err());
        for text in ["a@", "@1", "a@0", "a@01", "a@+1", "a@-1", "a@1@2", "A@1", "a@4294967296"] {
            assert!(JobName::for_lookup(text).is_err(), "{text}");
        }
    }

    #[test]
    fn labels_follow_dns_1035() {
        for good in ["a", "ddp-mnist", "a1", &"a".repeat(63)] {
            assert!(is_dns1035_label(good), "{good}");
        }
        for bad in ["", "1a", "-a", "a-", "A", "a_b", "a.b", "ä", &"a".repeat(64)] {
            assert!(!is_dns1035_label(bad), "{bad}");
        }
        assert!(Namespace::new("2024-team").is_ok() && Namespace::new("a.b").is_err());
    }

    #[test]
    fn node_names_may_have_dots_and_start_with_digits() {
        assert!(NodeName::new("10-0-0-1.rack7.example").is_ok());
        for bad in ["", ".", "a..b", "a.", "-a.b", "A.b"] {
            assert!(NodeName::new(bad).is_err(), "{bad}");
        }
    }
}
