//! The records of hardware faults: those of nodes, and what they mean for a gang.

use muster_model::{CudaNeed, NodeFault, NodeId, NodeName, ObjectKey, Timestamp};
use serde::{Deserialize, Serialize};

use crate::record::Node;

/// A fault that a node has at present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveFault {
    pub fault: NodeFault,
    /// When the coordinator first heard of it.
    pub since: Timestamp,
}

/// What a gang has experienced of its nodes' health.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GangHealth {
    /// The fault that explains the failure of the current generation.
    pub fault: Option<MatchedFault>,
    /// The number of consecutive restarts for faults without a stable run between them.
    pub fault_streak: u32,
    /// Whether the current generation is stopping to vacate a GPU.
    pub is_vacating: bool,
    /// The node of the rank that was blamed for the previous failure.
    pub blamed_node: Option<NodeId>,
    /// The node that the gang gives up for its next generation.
    pub leaving: Option<NodeId>,
    /// The nodes that the gang has left, oldest first. It returns only if no other node fits.
    pub avoided_nodes: Vec<NodeName>,
    /// What its replicas with GPUs need of the drivers of their nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cuda: Option<CudaNeed>,
}

/// A fault of the node on which a rank has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MatchedFault {
    pub node: NodeName,
    /// See [`NodeFault::message`].
    pub message: String,
}

impl Node {
    /// Whether these are the node's recorded faults.
    pub fn has_faults(&self, faults: &[NodeFault]) -> bool {
        self.faults.iter().map(|active| &active.fault).eq(faults)
    }

    /// The key of the node's events.
    pub(crate) fn event_key(&self) -> ObjectKey {
        ObjectKey {
            resource: "nodes".into(),
            namespace: String::new(),
            name: self.name.to_string(),
        }
    }
}
