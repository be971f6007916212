//! The order to merge what a job has written in its nodes' copies of its folder (ADR 73).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The annotation that carries a [`MergeOrder`] from the coordinator to an agent.
const MERGE: &str = "restarts.muster.dev/merge";

/// What a node does with its copy of a job's folder before a generation starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeOrder {
    /// The names of the gang's nodes, by their lowest rank.
    pub nodes: Vec<String>,
    /// This node's part.
    pub task: MergeTask,
    /// Present if the job has checkpoints of the Python module.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoints: Option<MergeCheckpoints>,
}

/// The checkpoints of the Python module. It copies them between the nodes of a gang, so a merge
/// only brings them from the nodes that the gang has left. Paths are relative to the parent of the
/// copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeCheckpoints {
    /// The folders that the module manages.
    pub folders: Vec<String>,
    /// The checkpoints that the job keeps there.
    pub kept: Vec<String>,
    /// The nodes outside the gang without which it cannot resume.
    pub required_nodes: Vec<String>,
}

/// The part of one node in a merge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MergeTask {
    /// The node only records the start.
    Record,
    /// The node gathers the files of all others. It is the gang's first node.
    Collect {
        /// The gang's other nodes, by their lowest rank.
        members: Vec<MergePeer>,
        /// Nodes outside the gang, on which the job may have run.
        others: Vec<MergePeer>,
    },
    /// The node takes over the files of the gang's first node.
    Receive(MergePeer),
    /// The node tells the job's owner that the files cannot be merged.
    Warn {
        /// A clause that says why.
        reason: String,
        /// Whether the node refuses the start instead, if it has files that others may lack.
        #[serde(default)]
        is_required: bool,
    },
}

/// Another node's agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergePeer {
    /// The node's name.
    pub node: String,
    /// The HOST:PORT at which it serves other agents.
    pub address: String,
}

impl MergeOrder {
    /// Puts an order into the annotations of a replica's pod, in place of any from its manifest.
    pub fn set(order: Option<&Self>, annotations: &mut BTreeMap<String, String>) {
        annotations.remove(MERGE);
        if let Some(order) = order {
            let json = serde_json::to_string(order).expect("names and addresses serialize");
            annotations.insert(MERGE.to_owned(), json);
        }
    }

    /// Removes the order from the annotations of a replica's pod, and returns it.
    ///
    /// # Errors
    /// The annotation holds something else.
    pub fn take_from(
        annotations: &mut BTreeMap<String, String>,
    ) -> serde_json::Result<Option<Self>> {
        annotations.remove(MERGE).map(|json| serde_json::from_str(&json)).transpose()
    }
}
