//! The scheduler's settings.

use muster_model::Millis;

/// How gangs are ordered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// After a gang has waited this long, no younger gang is placed before it, even if it would fit. Otherwise many
    /// small gangs could starve a large one.
    pub starvation_timeout: Millis,
}

impl Default for Policy {
    fn default() -> Self {
        Self { starvation_timeout: Millis::from_secs(300) }
    }
}
