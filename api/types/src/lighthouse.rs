//! A pod template's settings for torchft's lighthouse.

use crate::time::Millis;

/// The lighthouse of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LighthouseSpec {
    /// Jobs in a namespace that use the same name form one quorum.
    pub name: String,
    pub settings: LighthouseSettings,
}

/// The options of torchft's own lighthouse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LighthouseSettings {
    /// The minimum number of replica groups in a quorum.
    pub min_replicas: usize,
    /// How long a quorum waits for a live group that has not asked to join.
    pub join_timeout: Millis,
    /// A group counts as dead after this time without a heartbeat.
    pub heartbeat_timeout: Millis,
}

impl LighthouseSettings {
    /// Merges the settings of two jobs by taking the maximum of each field.
    #[must_use]
    pub fn greatest(self, other: Self) -> Self {
        Self {
            min_replicas: self.min_replicas.max(other.min_replicas),
            join_timeout: self.join_timeout.max(other.join_timeout),
            heartbeat_timeout: self.heartbeat_timeout.max(other.heartbeat_timeout),
        }
    }
}
