//! The messages between the coordinator and a replica whose program reports its steps.
//!
//! Messages in both directions describe the current state, not events, so any message may be
//! repeated or replaced by the next.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::checkpoint::{Ack, Checkpoint, CheckpointId, Finiteness};
use crate::copies::{CopiesOrder, CopiesReport, Found};
use crate::ids::{Fence, SaveId, TrainingStep};
use crate::pins::{Pin, PinId, PinRequest};
use crate::sequence::{CurrentTraining, TrainingClaim};
use crate::stack::Stack;
use crate::survival::{Recovery, Survival};
use crate::time::{Millis, Timestamp};

/// How often rank 0 reports its step. The rate is limited because reports are written to the
/// replicated log.
pub const STEP_REPORT_INTERVAL: Millis = Millis(10_000);

/// The checkpoint and fault-tolerance settings of a program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrainingSettings {
    /// The checkpoint folder, as the program sees it.
    pub folder: String,
    /// The folder or URI to which checkpoints are uploaded.
    pub upload: Option<String>,
    /// Whether the folder is on each node's own disk without `upload`, so that copiers only
    /// exchange the shards.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replicate: bool,
    /// The number of checkpoints to keep.
    pub keep: u32,
    /// Limit for the total size of the checkpoints. The latest is kept regardless of its size.
    pub max_bytes: Option<u64>,
    /// The interval between periodic checkpoints.
    #[serde(rename = "every")]
    pub interval: Option<Millis>,
    /// Whether Muster has chosen that interval, and not the user.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_automatic_interval: bool,
    /// How long a barrier waits for its last rank.
    pub timeout: Millis,
    /// A process counts as hung after this time without a step.
    pub hang_after: Option<Millis>,
    /// The maximum time that the processes need to leave a generation, if they can outlive it.
    pub pause_within: Option<Millis>,
}

impl TrainingSettings {
    /// Upper limit for `keep`, because every replica receives the list of kept checkpoints.
    pub const MAX_KEPT_CHECKPOINTS: u32 = 100;

    /// Whether every replica runs a copier.
    pub fn has_copiers(&self) -> bool {
        self.replicate || self.upload.is_some()
    }
}

impl Default for TrainingSettings {
    fn default() -> Self {
        Self {
            folder: String::new(),
            upload: None,
            replicate: false,
            keep: 3,
            max_bytes: None,
            interval: None,
            has_automatic_interval: false,
            timeout: Millis::from_secs(600),
            hang_after: None,
            pause_within: None,
        }
    }
}

/// The training state that a replica reports.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrainingReport {
    pub settings: TrainingSettings,
    /// A recent step.
    pub step: Option<TrainingStep>,
    /// The values that the program reported with that step, such as its loss.
    pub values: BTreeMap<String, String>,
    /// The time lost to checkpoints and to restarts by a launcher.
    pub paused: Millis,
    /// The replica's verification of the checkpoint to resume from.
    pub verified: Option<Ack>,
    /// The replica's acknowledgement of the newest checkpoint.
    pub saved: Option<Ack>,
    /// The weights of the replica's processes in that checkpoint.
    pub saved_weights: Finiteness,
    /// How long the replica took to write that checkpoint and to make it durable.
    pub save_time: Option<Millis>,
    /// The newest checkpoint that a process finishes in the background.
    pub deferred: Option<CheckpointId>,
    /// The newest such checkpoint after which a process has trained on, because it knew of no stop.
    pub continued_after: Option<CheckpointId>,
    /// The changes of pins that the coordinator has not confirmed, the oldest first.
    pub pins: Vec<PinRequest>,
    /// The replica's response to a checkpoint request.
    pub offer: Option<Offer>,
    /// A requested checkpoint whose step the replica passed without saving.
    pub missed: Option<CheckpointId>,
    /// The stacks of the replica's processes, if one of them hangs or the coordinator has requested
    /// them.
    pub stacks: Vec<Stack>,
    /// The first error of its processes.
    pub fault: Option<Fault>,
    pub copies: CopiesReport,
    /// Whether its processes outlive the generation.
    pub survival: Survival,
    /// The generation that this report describes, if the replica was started in an earlier one.
    pub adopted: Option<Fence>,
    /// The training that this report describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<TrainingClaim>,
    /// The training that the replica's processes wait to begin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<TrainingClaim>,
    /// The answer of rank 0 to [`TrainingOrder::must_search`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub found: Option<Found>,
}

/// The earliest step at which a replica can save. Its processes wait there until the gang's step is
/// known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub request: SaveId,
    pub step: TrainingStep,
    /// `None` if the processes save without waiting for the others.
    #[serde(default)]
    pub arrival: Option<Arrival>,
}

/// Whether a replica's processes have reached the step of a requested checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Arrival {
    /// No process has reached the step.
    Pending,
    /// Some wait there.
    Partial,
    /// All have.
    Complete,
    /// One has stopped making steps while others wait for it.
    Stalled,
}

/// Whether a gang's processes have reached the step of a requested checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Gathering {
    /// No process has reached the step.
    NotBegun,
    /// Some wait there for the others.
    Begun,
    /// All have, so they may save.
    #[default]
    Complete,
}

/// An error that ends a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The last step before it.
    pub step: Option<TrainingStep>,
    /// The exception and its place, or the exit status.
    #[serde(rename = "what")]
    pub description: String,
}

/// The training state that the coordinator sends to every replica of a gang.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrainingOrder {
    /// The committed checkpoints, the oldest first.
    pub kept: Vec<CheckpointId>,
    /// The checkpoint to resume from.
    pub latest: Option<Checkpoint>,
    /// Whether the gang may resume.
    pub restore: Restore,
    /// Whether `kept` comes from a backup. No process resumes until rank 0 has reported what the
    /// folders hold.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub must_search: bool,
    /// The checkpoint that some ranks have acknowledged.
    pub open: Option<CheckpointId>,
    /// The last checkpoint that was committed or aborted. Neither it nor an earlier one can be
    /// committed any more.
    pub closed: Option<Closed>,
    /// The newest checkpoint that a rank finishes in the background. No rank waits for its commit.
    pub deferred: Option<CheckpointId>,
    /// Always true. A shim of the previous release pins checkpoints only then.
    pub is_extended: bool,
    pub pinned: Vec<Pin>,
    /// The program's last request for a pin that the coordinator has handled.
    pub last_pin: Option<PinId>,
    /// The pending checkpoint request.
    pub request: Option<SaveRequest>,
    /// Whether all processes should report their stacks, because one of them hangs.
    pub wants_stacks: bool,
    pub copies: CopiesOrder,
    /// This replica's part in a restart with survivors.
    pub recovery: Option<Recovery>,
    /// Set for a preempted replica whose job has asked for a signal. The replica gets that signal
    /// with its stop order, and SIGTERM this much later. The order's grace period includes this
    /// time.
    pub signal_lead: Option<Millis>,
    /// Set for a running replica whose job has asked for a signal before its time limit. The limit
    /// may have been extended since the replica was launched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline: Option<JobDeadline>,
    /// `None` if the coordinator keeps only one training for each job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<CurrentTraining>,
    /// Whether the gang is being stopped because one of its replicas has failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_after_failure: bool,
    /// Whether the gang is being stopped because the user has pressed Ctrl-C.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_interrupted: bool,
}

/// When a running job reaches its time limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobDeadline {
    At(Timestamp),
    Never,
}

/// Whether a gang may resume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Restore {
    /// The gang may resume from the latest checkpoint, or start from the beginning if there is
    /// none.
    #[default]
    Allowed,
    /// The gang must wait until every rank has verified its shards of the latest checkpoint.
    Verifying,
    /// All checkpoints are damaged. Contains the error of the newest one.
    Impossible(String),
}

/// A checkpoint barrier that was committed or aborted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closed {
    pub checkpoint: CheckpointId,
    /// Why the checkpoint was aborted; `None` if it was committed.
    pub aborted: Option<String>,
}

/// A request for a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveRequest {
    /// Its number.
    pub id: SaveId,
    /// The highest offer, once all ranks have made one. Processes save after their first step that
    /// is at least this one.
    pub step: Option<TrainingStep>,
    #[serde(default)]
    pub gathering: Gathering,
}
