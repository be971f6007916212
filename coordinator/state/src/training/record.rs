//! The stored training state of a job.

use muster_model::pins::{PinId, PinRequest};
use muster_model::{
    Checkpoint, CheckpointId, Closed, Finiteness, Gathering, Millis, Restore, SaveId, SaveRequest,
    Shards, StackGroups, Timestamp, TrainingOrder, TrainingSettings, TrainingStep,
};
use serde::{Deserialize, Serialize};

use super::copies::Copies;
use super::joining::Joining;
use super::ranks::Ranks;
use super::search::Search;
use super::sequence::{NextRound, Sequence};

/// A job's checkpoints, and the barriers and requests that are in progress.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Training {
    /// The settings reported by rank 0.
    pub settings: TrainingSettings,
    /// The committed checkpoints, the oldest first.
    pub kept: Vec<Checkpoint>,
    /// The id of the latest checkpoint request.
    pub requested: SaveId,
    /// The outcome of the latest finished request.
    pub answered: Option<SaveOutcome>,
    pub(super) verification: Option<Verification>,
    pub(super) barrier: Option<Barrier>,
    pub(super) closed: Option<Closed>,
    pub(super) request: Option<Request>,
    /// When the next periodic checkpoint is due.
    pub(super) scheduled: Option<Timestamp>,
    pub(super) hang: Option<Hang>,
    #[serde(default)]
    pub(super) joining: Option<Joining>,
    /// When the gang was last scaled.
    #[serde(default)]
    pub(super) scaled: Option<Timestamp>,
    #[serde(default)]
    pub(super) copies: Copies,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) deferred: Option<Deferred>,
    /// The program's last request for a pin that was handled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) last_pin: Option<PinId>,
    /// The requests for pins whose checkpoints are not committed yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) pending_pins: Vec<PinRequest>,
    /// The nodes that have the checkpoints, if no storage has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) holders: Option<super::holders::Holders>,
    /// Which of the job's trainings the other fields describe, and the checkpoints of the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sequence: Option<Sequence>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) next_round: Option<NextRound>,
    /// Why the processes of this generation must not begin to train.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) refusal: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) search: Option<Search>,
    /// The epoch of the last restore after which `kept` was rebuilt from the folders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) searched_epoch: Option<u64>,
}

/// The outcome of a checkpoint request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveOutcome {
    pub request: SaveId,
    /// The checkpoint, or why there is none.
    pub outcome: Result<CheckpointId, String>,
}

/// The ranks that have verified the latest checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Verification {
    pub(super) arrived: Ranks,
    pub(super) shards: Shards,
}

/// The ranks that have written a new checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Barrier {
    pub(super) checkpoint: CheckpointId,
    pub(super) arrived: Ranks,
    pub(super) shards: Shards,
    #[serde(default, skip_serializing_if = "Finiteness::is_unknown")]
    pub(super) weights: Finiteness,
    pub(super) until: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) stage: Stage,
    pub(super) until: Timestamp,
    /// Present until all ranks have reached the agreed step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) arrivals: Option<Arrivals>,
}

/// The ranks that have reached the step of a request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Arrivals {
    pub(super) arrived: Ranks,
    /// Whether any process waits at that step.
    pub(super) has_begun: bool,
}

/// The newest checkpoint that a rank finishes in the background.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Deferred {
    pub(super) checkpoint: CheckpointId,
    /// When the training continued.
    pub(super) since: Timestamp,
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
    /// Returns how long the latest checkpoint took to commit after the training had continued.
    pub(super) fn last_background_write(&self) -> Millis {
        match self.latest().zip(self.deferred) {
            Some((latest, deferred)) if latest.id == deferred.checkpoint => {
                latest.committed.since(deferred.since)
            }
            _ => Millis(0),
        }
    }

    /// The checkpoint to resume from.
    pub fn latest(&self) -> Option<&Checkpoint> {
        self.kept.iter().rfind(|checkpoint| checkpoint.damage.is_none())
    }

    /// Like [`Self::order`], with the current training, for a job that may have no record yet.
    pub(crate) fn order_of(training: Option<&Self>) -> TrainingOrder {
        let current = training.map_or_else(|| Self::default().current(), Self::current);
        let order = training.map(Self::order).unwrap_or_default();
        TrainingOrder { is_extended: true, current: Some(current), ..order }
    }

    /// Returns the order that all replicas receive.
    pub fn order(&self) -> TrainingOrder {
        let damage = self.kept.last().and_then(|newest| newest.damage.clone());
        TrainingOrder {
            kept: self.kept.iter().map(|checkpoint| checkpoint.id).collect(),
            latest: self.latest().cloned(),
            restore: match (&self.refusal, &self.verification, self.latest()) {
                (Some(why), ..) => Restore::Impossible(why.clone()),
                (None, None, _) => Restore::Allowed,
                (None, Some(_), Some(_)) => Restore::Verifying,
                (None, Some(_), None) => Restore::Impossible(damage.unwrap_or_default()),
            },
            must_search: self.must_search(),
            open: self.barrier.as_ref().map(|open| open.checkpoint),
            closed: self.closed.clone(),
            deferred: self.deferred.map(|deferred| deferred.checkpoint),
            is_extended: true,
            pinned: self.pinned(),
            last_pin: self.last_pin,
            request: self.request.as_ref().map(|request| SaveRequest {
                id: self.requested,
                step: self.agreed_step(),
                gathering: match &request.arrivals {
                    Some(arrivals) if arrivals.has_begun => Gathering::Begun,
                    Some(_) => Gathering::NotBegun,
                    None => Gathering::Complete,
                },
            }),
            wants_stacks: self.hang.is_some(),
            copies: self.copies_order(),
            recovery: None,
            signal_lead: None,
            deadline: None,
            current: None,
            is_after_failure: false,
            is_interrupted: false,
        }
    }

    /// The step at which the gang has agreed to save.
    pub(super) fn agreed_step(&self) -> Option<TrainingStep> {
        match self.request.as_ref()?.stage {
            Stage::Agreed(step) => Some(step),
            Stage::Offering { .. } => None,
        }
    }

    /// Returns the earliest pending deadline.
    pub(crate) fn due(&self) -> Option<Timestamp> {
        let barrier = self.barrier.as_ref().map(|pending| pending.until);
        let request = self.request.as_ref().map(|pending| pending.until);
        let hang = self.hang.as_ref().map(|pending| pending.until);
        let joining = self.joining.as_ref().map(|pending| pending.until);
        [barrier, request, hang, joining, self.scheduled].into_iter().flatten().min()
    }
}
