//! What a pod template says about torchft's lighthouse.

use crate::time::Millis;

/// The lighthouse of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LighthouseSpec {
    /// Jobs of a namespace with the same name here form one quorum.
    pub name: String,
    /// When they do.
    pub settings: LighthouseSettings,
}

/// The options of torchft's own lighthouse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LighthouseSettings {
    /// The fewest replica groups of a quorum.
    pub min_replicas: usize,
    /// How long a quorum waits for a group that is alive and has not asked.
    pub join_timeout: Millis,
    /// After this silence a group counts as dead.
    pub heartbeat_timeout: Millis,
}

impl LighthouseSettings {
    /// What holds where two jobs differ: the greater of each.
    #[must_use]
    pub fn greatest(self, other: Self) -> Self {
        Self {
            min_replicas: self.min_replicas.max(other.min_replicas),
            join_timeout: self.join_timeout.max(other.join_timeout),
            heartbeat_timeout: self.heartbeat_timeout.max(other.heartbeat_timeout),
        }
    }
}
