//! What the coordinator and a replica tell each other about a program that reports its steps.
//!
//! Both directions say how things are, not what has happened: any message may be repeated, or replaced by the next.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::checkpoint::{Ack, Checkpoint, CheckpointId};
use crate::copies::{CopiesOrder, CopiesReport};
use crate::ids::{Fence, SaveId, TrainingStep};
use crate::stack::Stack;
use crate::survival::{Recovery, Survival};
use crate::time::Millis;

/// What a program asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrainingSettings {
    /// Where its checkpoints are, as it sees that.
    pub folder: String,
    /// The folder or URI that they are uploaded to.
    pub upload: Option<String>,
    /// How many are kept.
    pub keep: u32,
    /// How large they may be together. The latest is kept whatever its size.
    pub max_bytes: Option<u64>,
    /// So long after a checkpoint the next one is asked for.
    pub every: Option<Millis>,
    /// How long a barrier waits for its last rank.
    pub timeout: Millis,
    /// A process without a step for so long hangs.
    pub hang_after: Option<Millis>,
    /// Its processes can outlive a generation, and need so long at most to leave it.
    pub pause_within: Option<Millis>,
}

impl TrainingSettings {
    /// The greatest `keep`: every replica is told what is kept.
    pub const MOST_KEPT: u32 = 100;
}

impl Default for TrainingSettings {
    fn default() -> Self {
        Self {
            folder: String::new(),
            upload: None,
            keep: 3,
            max_bytes: None,
            every: None,
            timeout: Millis::from_secs(600),
            hang_after: None,
            pause_within: None,
        }
    }
}

/// From a replica.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrainingReport {
    /// What its program asks for.
    pub settings: TrainingSettings,
    /// A recent step.
    pub step: Option<TrainingStep>,
    /// What the program said with it, such as its loss.
    pub values: BTreeMap<String, String>,
    /// How long checkpoints and restarts by a launcher have kept it from training.
    pub paused: Millis,
    /// Its part of the checkpoint to resume from.
    pub verified: Option<Ack>,
    /// Its part of the newest checkpoint.
    pub saved: Option<Ack>,
    /// Its answer to a request for a checkpoint.
    pub offer: Option<Offer>,
    /// A checkpoint that was asked for, and whose step it has passed without saving.
    pub missed: Option<CheckpointId>,
    /// Where its processes are, if one of them hangs or the coordinator wants to know.
    pub stacks: Vec<Stack>,
    /// The first error of its processes.
    pub fault: Option<Fault>,
    /// What its copier has done.
    pub copies: CopiesReport,
    /// Whether its processes outlive the generation.
    pub survival: Survival,
    /// The generation that all this is about, if the replica was started in an earlier one.
    pub adopted: Option<Fence>,
}

/// The earliest step at which a replica can save. Its processes wait there until the gang's step is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The request.
    pub request: SaveId,
    /// The step.
    pub step: TrainingStep,
}

/// An error that ends a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The last step before it.
    pub step: Option<TrainingStep>,
    /// The exception and its place, or the exit status.
    pub what: String,
}

/// To every replica of a gang.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrainingOrder {
    /// The committed checkpoints, the oldest first.
    pub kept: Vec<CheckpointId>,
    /// The one to resume from.
    pub latest: Option<Checkpoint>,
    /// Whether the gang may do that.
    pub restore: Restore,
    /// The checkpoint that some ranks have acknowledged.
    pub open: Option<CheckpointId>,
    /// The last one that was decided. None up to it is committed any more.
    pub closed: Option<Closed>,
    /// A checkpoint that is asked for.
    pub request: Option<SaveRequest>,
    /// A process hangs: all are to say where they are.
    pub wants_stacks: bool,
    /// What copiers are to do.
    pub copies: CopiesOrder,
    /// This replica's part in a restart with survivors.
    pub recovery: Option<Recovery>,
}

/// Whether a gang may resume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Restore {
    /// Yes: from the latest checkpoint, or from the beginning if there is none.
    #[default]
    Allowed,
    /// Not before every rank has verified its shards of the latest.
    Verifying,
    /// No: all checkpoints are damaged, the newest like this.
    Impossible(String),
}

/// A barrier that was decided.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closed {
    /// Its checkpoint.
    pub checkpoint: CheckpointId,
    /// Why it was not committed.
    pub aborted: Option<String>,
}

/// A request for a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveRequest {
    /// Its number.
    pub id: SaveId,
    /// The greatest of all offers, once all are there. Processes save after their first step that is not less.
    pub step: Option<TrainingStep>,
}
