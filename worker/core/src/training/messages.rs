//! What a training process and its shim say to each other; docs/training-protocol.md describes it.

use std::collections::BTreeMap;

use muster_model::{CheckpointId, ProcessRank, Shards, TrainingSettings, TrainingStep};
use serde::{Deserialize, Serialize};

/// The first call of a process.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Hello {
    /// The version of the protocol.
    pub version: u32,
    /// Its rank among all processes of the gang.
    pub rank: ProcessRank,
    /// How many processes train in its replica.
    pub local_size: u32,
    /// What it asks for.
    #[serde(default)]
    pub settings: TrainingSettings,
}

/// A later call. Each gets one reply, and the process waits for it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    /// It has finished a step.
    Step {
        /// Which.
        step: TrainingStep,
        /// Such as the loss.
        #[serde(default)]
        values: BTreeMap<String, String>,
    },
    /// It is about to write its shard of a step.
    Begin(TrainingStep),
    /// It has written its shard durably, or verified those that it was asked to.
    Done(Shards),
    /// It could not, for this reason.
    Failed(String),
    /// It is about to end with this error. Only this call gets no reply.
    Fault(String),
    /// It has caught that error, and could go on in another generation.
    Broken {},
    /// It has left its generation.
    Paused {},
}

/// The answer to a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub enum Reply {
    /// Verify your shards.
    Verify {
        /// Of which checkpoint.
        checkpoint: CheckpointId,
        /// How many it has in all.
        shards: u32,
    },
    /// Begin to train.
    Resume {
        /// From where, if not from the beginning.
        checkpoint: Option<CheckpointId>,
        /// The committed checkpoints.
        kept: Vec<CheckpointId>,
    },
    /// Go on.
    Continue {
        /// After saving this step.
        save: bool,
        /// No further: the job is suspended or evicted.
        stop: bool,
    },
    /// Write your shard.
    Write {
        /// Of which checkpoint. None: this step or a later one was written before.
        checkpoint: Option<CheckpointId>,
    },
    /// The checkpoint counts.
    Committed {
        /// The committed checkpoints.
        kept: Vec<CheckpointId>,
        /// As in [`Reply::Continue`].
        stop: bool,
    },
    /// It never will.
    Aborted {
        /// Why.
        why: String,
    },
    /// Nothing is heard of the coordinator. It may count later.
    Undecided,
    /// Leave the generation.
    Pause,
    /// Set these variables, connect anew and say hello.
    Adopt {
        /// By name.
        environment: BTreeMap<String, String>,
    },
    /// The job cannot have checkpoints, or the process cannot go on in another generation.
    Unavailable,
    /// The call is wrong, or the process must not go on.
    Error {
        /// Why, and what to do.
        why: String,
    },
}
