//! L0: what a replica reports about the health of its training.
//!
//! The observer in each training process sends [`Signals`] to its shim. The shim adds what the
//! kernel says about the process, and sends a [`ReplicaHealth`] to the leader, which compares the
//! replicas (`muster-diagnosis`). Reports describe the current state and are never stored.
//! Durations are measured on the replica's own node, so clocks need not agree.

use muster_model::{Millis, ProcessRank};
use serde::{Deserialize, Serialize};

/// How often a replica reports while it has an observed process.
pub const REPORT_INTERVAL: Millis = Millis(3000);

/// The report of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaHealth {
    /// The processes that have joined a process group or made an optimizer step. One that has ended
    /// keeps its last signals.
    pub processes: Vec<ProcessHealth>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_finite_loss: Option<NotFiniteLoss>,
}

/// A curve of a loss whose latest points are all NaN or infinite.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotFiniteLoss {
    pub curve: String,
    /// The number of those points.
    pub points: u64,
}

/// One training process.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessHealth {
    /// Its latest signals. The shim adds their age to `since_step`, and replaces `place` if the
    /// process no longer answers.
    pub signals: Signals,
    pub state: ProcessState,
    /// How long neither the process nor any of its descendants has done any work.
    pub idle_for: Millis,
}

/// The state of a process in the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessState {
    #[default]
    Running,
    /// A signal has stopped it for this long.
    Stopped(Millis),
    /// Its main thread has been in uninterruptible sleep for this long, without running once.
    Uninterruptible(Millis),
    /// A debugger has stopped it.
    Traced,
    Ended,
}

/// What a process knows about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Signals {
    /// Its rank in the default process group, or else its variable `RANK`.
    pub rank: ProcessRank,
    pub membership: Membership,
    /// The number of optimizer steps. This is a sign of progress, and not the program's own count.
    pub steps: u64,
    /// The time since the last step, or since the first report.
    pub since_step: Millis,
    /// The longest time between two steps.
    pub longest_gap: Millis,
    /// How long the training thread has been at one instruction, without progress of a collective.
    pub still_for: Millis,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
    /// Whether the training thread is in a call of `torch.distributed`. While NCCL connects its
    /// ranks, it blocks there, and no collective is recorded yet.
    pub is_in_distributed_call: bool,
    /// The process groups to which it belongs. Reported only while it is still and a collective is
    /// unfinished.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<Group>,
    /// The point-to-point operation in which its GPU waits. Reported together with `groups`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transfer: Option<Transfer>,
    /// `None` if this version of torch does not tell when a process waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Waiting>,
    /// The first and the latest samples, in the order of their steps.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub samples: Vec<Sample>,
    /// Names the ranks among which `DistributedDataParallel` replicates the sampled weights.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica_group: Option<ReplicaGroup>,
    /// Whether the weights are sharded over all ranks.
    pub is_sharded: bool,
    /// Set while the sampled weights are not finite.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_finite: Option<NotFiniteWeights>,
    /// The folder from which Trainer will load the best model, if this process cannot see the
    /// checkpoints that rank 0 has saved there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unshared_folder: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub framework_steps: Option<FrameworkSteps>,
    /// The steps of its optimizer, while none of them has had a gradient to apply. Otherwise 0.
    pub steps_without_gradient: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resume_difference: Option<ResumeDifference>,
}

/// How a step after a restart differs from the same step before it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumeDifference {
    /// The step, as the framework counts it.
    pub step: u64,
    /// What differs, such as `its batch and its loss`.
    pub subject: String,
}

/// The steps of the current training, as Trainer or Lightning counts them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrameworkSteps {
    /// The step at which this process has started: 0, or that of a checkpoint.
    pub first: u64,
    pub last: u64,
    pub has_ended: bool,
}

/// How a process communicates with the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Membership {
    /// It has no process group, or has one beside another means of communication.
    #[default]
    Unknown,
    /// It has neither a process group nor a library that would replace one.
    Alone,
    /// Its default process group has this many ranks.
    Group(u32),
    /// It starts the ranks, and has formed a group of its own while it parsed their options.
    Launcher,
}

/// Where the training thread is.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Place {
    /// The innermost line of the user's code, such as `train.py:88`.
    pub line: String,
    /// The library function that this line has called, such as `backward`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub call: Option<String>,
    /// Whether the thread is fetching a batch from a `DataLoader`.
    pub is_loading: bool,
}

/// A process group, as one member sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Equal on all members.
    pub name: String,
    /// The sequence number of the last collective that the process has begun: 0 if there was none,
    /// and `None` if it is no longer known.
    pub begun: Option<u64>,
    /// The oldest collective that has not finished. Point-to-point operations are left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<Collective>,
}

/// One call of a collective.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collective {
    pub sequence: u64,
    /// Such as `all_reduce`.
    pub operation: String,
    /// The size of the input, for an operation that needs the same size on all ranks.
    pub elements: Option<u64>,
    /// Whether it runs on a GPU, where a waiting process keeps a core busy.
    pub is_on_device: bool,
    /// Whether its GPU is known to be still busy with earlier work.
    #[serde(default)]
    pub is_queued: bool,
    /// The line that has issued it. On a GPU, the training thread has usually gone on since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
}

/// A point-to-point operation on a GPU, or a batch of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// Set for `send` and `recv`. After `isend` or `irecv`, further operations can proceed.
    pub blocking: Option<BlockingTransfer>,
    /// The line that has issued it.
    pub place: Option<Place>,
}

/// A point-to-point operation that everything later on its GPU waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockingTransfer {
    pub direction: Direction,
    /// The other process, by its rank in the default group.
    pub peer: ProcessRank,
}

/// Whether a process sends or receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    Send,
    Recv,
}

impl Signals {
    /// Returns the collectives that have not finished, with the names of their groups.
    pub fn unfinished(&self) -> impl Iterator<Item = (&str, &Collective)> {
        let groups = self.groups.iter();
        groups.filter_map(|group| Some((group.name.as_str(), group.unfinished.as_ref()?)))
    }

    /// Whether its GPU waits for another process. The training thread may then keep a core busy.
    pub fn waits_on_device(&self) -> bool {
        self.transfer.is_some() || self.unfinished().any(|(_, collective)| collective.is_on_device)
    }

    /// Returns the name of the operation in which it waits, such as `recv from rank 1`.
    pub fn awaited_operation(&self) -> Option<String> {
        let Some(transfer) = &self.transfer else {
            return self.unfinished().next().map(|(_, collective)| collective.operation.clone());
        };
        Some(match transfer.blocking {
            Some(BlockingTransfer { direction: Direction::Send, peer }) => {
                format!("send to rank {}", peer.0)
            }
            Some(BlockingTransfer { direction: Direction::Recv, peer }) => {
                format!("recv from rank {}", peer.0)
            }
            None => "isend or irecv".to_owned(),
        })
    }

    /// Returns the line that has issued the operation in which it waits, or else its current line.
    pub fn awaited_place(&self) -> Option<&Place> {
        let issued = match &self.transfer {
            Some(transfer) => transfer.place.as_ref(),
            None => self.unfinished().next().and_then(|(_, collective)| collective.place.as_ref()),
        };
        issued.or(self.place.as_ref())
    }
}

/// The time that a process has spent in collectives during its ordinary steps of the last minute.
/// Steps that took far longer than the others, such as those with an evaluation, are left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    pub waited: Millis,
    /// The number of those steps.
    pub steps: u64,
    /// The length of the period. It exceeds a minute if steps are long.
    pub period: Millis,
}

/// Fingerprints from one step. They reveal no values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    pub step: u64,
    /// The number of collectives in the replica group so far. Ranks with inputs of uneven length
    /// reach the same step at different points of the training.
    pub collectives: u64,
    /// A weighted mean of some weights, relative to their size, in parts of 10^12. `None` if they
    /// are not finite, or are meant to differ between the ranks.
    pub weights: Option<i64>,
    /// A checksum of the model's inputs.
    pub input: Option<u32>,
    /// A checksum of gradients before they were averaged.
    pub gradient: Option<u32>,
}

/// A set of ranks with replicas of one model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaGroup {
    pub first: ProcessRank,
    pub size: u32,
}

/// When the weights stopped being finite.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotFiniteWeights {
    /// The last step at which a sample was finite.
    pub finite_at: Option<u64>,
    /// The first step at which one was not.
    pub found_at: u64,
}
