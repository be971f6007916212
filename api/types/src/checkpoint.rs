//! Checkpoints. The program owns their files, and Muster tracks which checkpoints are complete.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::copies::Durability;
use crate::ids::{Generation, TrainingStep};
use crate::names::NodeName;
use crate::time::{Millis, Timestamp};

/// Identifies a checkpoint within its job. Later checkpoints have greater ids, and no id is written
/// twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CheckpointId {
    /// The generation that wrote it.
    pub generation: Generation,
    /// The step after which it was written.
    pub step: TrainingStep,
    /// How many checkpoints that generation had begun at the same step before.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revision: u32,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

impl CheckpointId {
    /// The id of a generation's first checkpoint at a step.
    pub const fn new(generation: Generation, step: TrainingStep) -> Self {
        Self { generation, step, revision: 0 }
    }

    /// Parses the name of a checkpoint's folder. Only the exact spelling is accepted.
    pub fn of_folder(name: &str) -> Option<Self> {
        let (step, rest) = name.strip_prefix("step-")?.split_once("-g")?;
        let (generation, revision) = rest.split_once("-r").unwrap_or((rest, "0"));
        let id = Self {
            generation: Generation(generation.parse().ok()?),
            step: TrainingStep(step.parse().ok()?),
            revision: revision.parse().ok()?,
        };
        (id.to_string() == name).then_some(id)
    }
}

/// The name of its folder.
impl fmt::Display for CheckpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "step-{:08}-g{}", self.step.0, self.generation)?;
        if self.revision > 0 { write!(f, "-r{}", self.revision) } else { Ok(()) }
    }
}

/// A summary of a set of shards. A shard is the output of one process: its files, and a manifest
/// with their sizes and SHA-256.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Shards {
    pub count: u32,
    /// The size of their files.
    pub bytes: u64,
    /// The sum of the first eight bytes of each manifest's SHA-256, so that the order does not
    /// matter.
    pub digest: u64,
}

impl Shards {
    /// The summary of shards of which only the number is known.
    pub fn unknown(count: u32) -> Self {
        Self { count, ..Self::default() }
    }

    /// Whether only their number is known.
    pub fn is_unknown(self) -> bool {
        self == Self::unknown(self.count)
    }

    /// Combines two summaries.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            count: self.count.saturating_add(other.count),
            bytes: self.bytes.saturating_add(other.bytes),
            digest: self.digest.wrapping_add(other.digest),
        }
    }
}

/// Whether the weights of a training were finite when it saved them. Of the values of several
/// processes, the greatest holds for all of them together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Finiteness {
    Finite,
    /// A process has not checked its weights.
    #[default]
    Unknown,
    NotFinite,
}

impl Finiteness {
    /// Whether this is the default, which is not stored.
    pub fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }
}

/// A checkpoint that every rank has acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// Its name.
    pub id: CheckpointId,
    /// All its shards.
    pub shards: Shards,
    /// When it was committed.
    pub committed: Timestamp,
    /// The training time that the checkpoint contains, over all generations.
    pub trained: Millis,
    /// Why the current generation could not resume from it.
    pub damage: Option<String>,
    /// Where its shards are.
    #[serde(default)]
    pub durability: Durability,
    /// The names of the pins that hold it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pins: Vec<String>,
    #[serde(default, skip_serializing_if = "Finiteness::is_unknown")]
    pub weights: Finiteness,
}

/// A replica's acknowledgement that it has written or verified its shards of a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    pub checkpoint: CheckpointId,
    /// The shards, or an error message.
    pub shards: Result<Shards, String>,
}

/// Why a checkpoint cannot be requested from a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NoCheckpoint {
    /// Not all of its ranks run.
    #[error("not all of its ranks are running")]
    NotRunning,
    /// Its program reports no steps.
    #[error(
        "its program has not reported a step yet; it needs --auto-resume, or has to call \
         muster.init() and muster.step()"
    )]
    NoSteps,
    /// One of the job's nodes is unreachable.
    #[error("node {0} cannot be reached")]
    Unreachable(NodeName),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_name_is_that_of_a_checkpoint() {
        for seed in 0..1000_u64 {
            let bits = seed.wrapping_mul(6_364_136_223_846_793_005) >> (seed % 64);
            let generation = Generation(bits as u32);
            let step = TrainingStep(bits);
            let id = CheckpointId { generation, step, revision: seed as u32 % 3 };
            let mut name = id.to_string();
            assert_eq!(CheckpointId::of_folder(&name), Some(id));
            name.insert(bits as usize % (name.len() + 1), ['+', '/', '.', '-'][seed as usize % 4]);
            assert_eq!(CheckpointId::of_folder(&name), None, "{name}");
        }
    }
}
