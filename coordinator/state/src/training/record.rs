//! A job's checkpoints, and what its gang is agreeing on.

use muster_model::{
    Checkpoint, CheckpointId, Closed, Restore, SaveId, SaveRequest, Shards, StackGroups, Timestamp,
    TrainingOrder, TrainingSettings, TrainingStep,
};
use serde::{Deserialize, Serialize};

use super::copies::Copies;
use super::joining::Joining;
use super::ranks::Ranks;

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Training {
    /// What rank 0 asks for.
    pub settings: TrainingSettings,
    /// The committed checkpoints, the oldest first.
    pub kept: Vec<Checkpoint>,
    /// The newest request for a checkpoint.
    pub requested: SaveId,
    /// The newest one that has ended.
    pub answered: Option<Answered>,
    pub(super) verification: Option<Verification>,
    pub(super) barrier: Option<Barrier>,
    pub(super) closed: Option<Closed>,
    pub(super) request: Option<Request>,
    /// When the next checkpoint is asked for.
    pub(super) scheduled: Option<Timestamp>,
    pub(super) hang: Option<Hang>,
    #[serde(default)]
    pub(super) joining: Option<Joining>,
    /// When the gang was last scaled.
    #[serde(default)]
    pub(super) scaled: Option<Timestamp>,
    #[serde(default)]
    pub(super) copies: Copies,
}

/// What came of a request for a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answered {
    /// The request.
    pub request: SaveId,
    /// The checkpoint, or why there is none.
    pub outcome: Result<CheckpointId, String>,
}

/// Who has verified the latest checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Verification {
    pub(super) arrived: Ranks,
    pub(super) shards: Shards,
}

/// Who has written a new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Barrier {
    pub(super) checkpoint: CheckpointId,
    pub(super) arrived: Ranks,
    pub(super) shards: Shards,
    pub(super) until: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) stage: Stage,
    pub(super) until: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Offering { arrived: Ranks, greatest: TrainingStep },
    Agreed(TrainingStep),
}

/// The stacks of a gang that hangs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hang {
    pub(super) arrived: Ranks,
    pub(super) groups: StackGroups,
    pub(super) until: Timestamp,
}

impl Training {
    /// The checkpoint to resume from.
    #[must_use]
    pub fn latest(&self) -> Option<&Checkpoint> {
        self.kept.iter().rfind(|one| one.damage.is_none())
    }

    /// What all replicas are told.
    #[must_use]
    pub fn order(&self) -> TrainingOrder {
        let damage = self.kept.last().and_then(|newest| newest.damage.clone());
        TrainingOrder {
            kept: self.kept.iter().map(|one| one.id).collect(),
            latest: self.latest().cloned(),
            restore: match (&self.verification, self.latest()) {
                (None, _) => Restore::Allowed,
                (Some(_), Some(_)) => Restore::Verifying,
                (Some(_), None) => Restore::Impossible(damage.unwrap_or_default()),
            },
            open: self.barrier.as_ref().map(|open| open.checkpoint),
            closed: self.closed.clone(),
            request: self
                .request
                .as_ref()
                .map(|_| SaveRequest { id: self.requested, step: self.agreed() }),
            wants_stacks: self.hang.is_some(),
            copies: self.copies_order(),
            recovery: None,
        }
    }

    /// The step at which the gang has agreed to save.
    pub(super) fn agreed(&self) -> Option<TrainingStep> {
        match self.request.as_ref()?.stage {
            Stage::Agreed(step) => Some(step),
            Stage::Offering { .. } => None,
        }
    }

    /// When something here runs out.
    pub(crate) fn due(&self) -> Option<Timestamp> {
        let barrier = self.barrier.as_ref().map(|one| one.until);
        let request = self.request.as_ref().map(|one| one.until);
        let hang = self.hang.as_ref().map(|one| one.until);
        let joining = self.joining.as_ref().map(|one| one.until);
        [barrier, request, hang, joining, self.scheduled].into_iter().flatten().min()
    }
}
