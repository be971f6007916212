//! The status of a notebook: upstream's fields, and a phase with a sentence that explains it.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::status::{Condition, ResourceStatus};

/// The phase of a notebook.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum NotebookPhase {
    /// It waits for a node, for quota or for something that it refers to.
    Waiting,
    Starting,
    Ready,
    /// Its server has failed to start, and is being restarted.
    Failing,
    Stopping,
    #[default]
    Stopped,
}

/// The `status` of a Notebook.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NotebookStatus {
    pub conditions: Vec<Condition<ConditionType>>,
    pub ready_replicas: u32,
    pub container_state: Value,
    pub phase: NotebookPhase,
    /// Why the notebook is not ready.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The node on which it runs, or last ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_activity: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_activity_check: Option<String>,
}

impl ResourceStatus for NotebookStatus {}

/// The conditions of a notebook, which are those of its pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConditionType {
    Ready,
    ContainersReady,
    Initialized,
    PodScheduled,
}
