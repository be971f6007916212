//! The messages between a training process and its shim. See `docs/reference/training/protocol.md`.

use std::collections::BTreeMap;

use muster_model::copies::Found;
use muster_model::sequence::TrainingIdentity;
use muster_model::{
    CheckpointId, Finiteness, Millis, ProcessRank, Shards, TrainingSettings, TrainingStep,
};
use serde::{Deserialize, Serialize};

/// Asks which of the job's trainings a process belongs to. It precedes the [`Hello`], whose folder
/// depends on the answer.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Select {
    /// Its rank among all processes of the gang.
    pub rank: ProcessRank,
    /// Its rank within its replica.
    pub local_rank: u32,
    /// How many processes train in its replica.
    pub local_size: u32,
    /// How long it waits for the other processes.
    pub timeout: Millis,
    /// How often its launcher has restarted the processes after a failure.
    #[serde(default)]
    pub restarts: u32,
    /// Whether it needs the folder of rank 0, because its own may differ.
    #[serde(default)]
    pub needs_folder: bool,
    /// Whether it wants a [`Reply::Offered`], if there are checkpoints that it could read.
    #[serde(default)]
    pub may_read: bool,
    pub identity: TrainingIdentity,
}

/// What the job's manifest says to run. A checkpoint records it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct JobCommand {
    pub command: Vec<String>,
    /// `None` for a value that comes from elsewhere, such as a Secret.
    pub variables: BTreeMap<String, Option<String>>,
}

/// The first call of a process.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Hello {
    /// The version of the protocol.
    pub version: u32,
    /// Its rank among all processes of the gang.
    pub rank: ProcessRank,
    /// How many processes train in its replica.
    pub local_size: u32,
    #[serde(default)]
    pub settings: TrainingSettings,
    /// What rank 0 has found in a folder without copiers, if it was told to search.
    #[serde(default)]
    pub found: Option<Found>,
}

/// What a process has written or verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Done {
    #[serde(flatten)]
    pub shards: Shards,
    /// Its weights when it began to write.
    #[serde(default)]
    pub weights: Finiteness,
}

impl From<Shards> for Done {
    fn from(shards: Shards) -> Self {
        Self { shards, weights: Finiteness::Unknown }
    }
}

/// A later call. Each gets one reply, and the process waits for it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    /// It has finished a step.
    Step {
        step: TrainingStep,
        /// Values to report, such as the loss.
        #[serde(default)]
        values: BTreeMap<String, String>,
    },
    /// It is about to write its shard of a step.
    Begin(TrainingStep),
    /// It leaves its block, and will acknowledge its shard on its background connection.
    Defer {},
    /// It moves a pin to a checkpoint, or removes the pin.
    Pin { name: String, checkpoint: Option<CheckpointId> },
    /// It has durably written its shard, or verified the requested shards.
    Done(Done),
    /// Writing or verifying has failed, for this reason.
    Failed(String),
    /// It changes the interval between periodic checkpoints. This call gets no reply.
    Every(Millis),
    /// It is about to end with this error. This call gets no reply.
    Fault(String),
    /// It has caught an error, and could continue in another generation.
    Broken {},
    /// It has left its generation.
    Paused {},
}

/// The reply to a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub enum Reply {
    /// You belong to this training of the job.
    Selected {
        number: u32,
        /// The folder of its checkpoints, or else the one that rank 0 has chosen, if known.
        folder: Option<String>,
        has_checkpoints: bool,
        /// Whether the folder may hold checkpoints that the coordinator does not know.
        must_search: bool,
        /// The commands of some other trainings that have checkpoints.
        others: Vec<String>,
        job: Option<JobCommand>,
    },
    /// Another program has just run this training in your folder. If you only read its checkpoints,
    /// send your hello. Otherwise, select again without `may_read`.
    Offered { number: u32, folder: Option<String> },
    /// You cannot begin a training.
    Refused { why: String },
    /// Verify your shards.
    Verify {
        checkpoint: CheckpointId,
        /// The total number of shards of the checkpoint.
        shards: u32,
    },
    /// Begin to train.
    Resume {
        /// The checkpoint to resume from, or `None` to start from the beginning.
        checkpoint: Option<CheckpointId>,
        /// The committed checkpoints.
        kept: Vec<CheckpointId>,
    },
    /// Continue after a step.
    Continue {
        /// Whether to save this step first.
        save: bool,
        /// Whether to stop, because the job is suspended or evicted.
        stop: bool,
    },
    /// Write your shard.
    Write {
        /// `None` if a later step was already begun, or this step cannot be saved again.
        checkpoint: Option<CheckpointId>,
    },
    /// Continue to train, and get the checkpoint's outcome on the background connection.
    Pending {
        /// Whether the gang saves in order to stop.
        stop: bool,
    },
    /// The background connection is registered.
    Ready,
    /// The pin is changed, or will be together with the commit.
    Pinned,
    /// The checkpoint is committed.
    Committed {
        /// The committed checkpoints.
        kept: Vec<CheckpointId>,
        /// As in [`Reply::Continue`].
        stop: bool,
    },
    /// The checkpoint will never be committed.
    Aborted { why: String },
    /// The coordinator is unreachable. The checkpoint may still be committed later.
    Undecided,
    /// Leave the generation.
    Pause,
    /// Set these variables, reconnect and send a new [`Hello`].
    Adopt { environment: BTreeMap<String, String> },
    /// The job cannot have checkpoints, or the process cannot continue in another generation.
    Unavailable,
    /// The call is invalid, or the process must not continue.
    Error {
        /// The reason, and what to do about it.
        why: String,
    },
}
