//! The queues and priority classes that a cluster's owner has defined.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The name of a ClusterQueue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct QueueName(pub String);

/// The name of a ResourceFlavor.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FlavorName(pub String);

/// Everything that the owner has configured. The default is a cluster without queues or classes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SchedulerConfig {}

impl fmt::Display for QueueName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for FlavorName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
