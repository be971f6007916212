//! The messages between sidecars. Each describes the current state, so it replaces the previous
//! one.

use muster_model::{Recovery, TrainingOrder, TrainingReport};
use serde::{Deserialize, Serialize};

/// What a sidecar tells the leader, after its rank.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    /// `None` until a process has called `muster.init`.
    pub(crate) report: Option<TrainingReport>,
    pub(crate) phase: PodPhase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum PodPhase {
    #[default]
    Running,
    /// The pod is being deleted, and its processes can still save.
    Stopping,
    Exited,
}

/// What the leader tells every sidecar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) training: TrainingOrder,
    /// Whether a pod is stopping. If a last checkpoint is possible, `training` requests it.
    pub(crate) is_stopping: bool,
}

impl Order {
    /// Makes new processes wait in `muster.init`. Others are not affected.
    pub(crate) fn holding_new_processes(mut self) -> Self {
        self.training.recovery = Some(Recovery::Wait);
        self
    }

    /// The order until the commit record has been read.
    pub(crate) fn initial() -> Self {
        Self { training: TrainingOrder::default(), is_stopping: false }.holding_new_processes()
    }
}
