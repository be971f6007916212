//! The nodes that are not healthy.

use std::collections::BTreeMap;

use muster_kinds::timestamp;
use muster_model::{StatusConditions, Timestamp};
use serde_json::Value;

use crate::pod::items;

/// The taint with which an administrator declares that a node is shut down.
pub(crate) const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// The unhealthy nodes by name.
pub type Nodes = BTreeMap<String, NodeFault>;

/// What is wrong with a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeFault {
    /// It is not ready. Its pods may still run.
    NotReady { since: Timestamp },
    /// It is not ready, and an administrator has declared it shut down.
    OutOfService,
    /// Its object was deleted.
    Deleted { at: Timestamp },
}

impl NodeFault {
    /// Reads a Node. Returns `None` if it is healthy.
    pub fn read(node: &Value) -> Option<Self> {
        let ready = StatusConditions::of(node).find("Ready")?;
        if ready.holds() {
            return None;
        }
        if items(&node["spec"]["taints"]).any(|taint| taint["key"] == OUT_OF_SERVICE) {
            return Some(Self::OutOfService);
        }
        let since =
            timestamp(ready.last_transition_time()).or(timestamp(ready.last_heartbeat_time()));
        Some(Self::NotReady { since: since.unwrap_or_default() })
    }

    /// Whether nothing runs on the node any more, so that the names of its pods may be used again.
    pub fn is_off(self) -> bool {
        !matches!(self, Self::NotReady { .. })
    }
}
