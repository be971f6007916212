//! Why the options of a program do not lead to a manifest.

/// Why the options of a program do not lead to a manifest.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The options are invalid. Holds all problems.
    #[error("{}", .0.join("\n"))]
    InvalidOptions(Vec<String>),
    /// The environment on this machine cannot be installed or inspected.
    #[error("{0}")]
    Environment(String),
}
