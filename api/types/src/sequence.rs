//! The trainings that one job runs one after another, as a shell script with two stages does.
//!
//! Each training has its own checkpoints. The coordinator decides which training the processes of a
//! gang belong to, from the identity that rank 0 reports.

use serde::{Deserialize, Serialize};

use crate::ids::Generation;

/// What tells a training apart from the others of its job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrainingIdentity {
    /// The name that the program has given it. A name alone identifies a training.
    pub name: Option<String>,
    /// The file name of the script.
    pub program: String,
    /// The script and its arguments, for messages.
    pub command: String,
    /// A digest of the script's path, its arguments and the directory in which it started.
    pub command_digest: String,
    /// A digest of the variables that a script around it has set.
    pub variables_digest: String,
    /// The folder that the program has asked for. Within a node's copy of the job's folder, the
    /// path is relative to that copy.
    pub folder: String,
}

impl TrainingIdentity {
    /// Whether a script or a wrapper has set any variable.
    pub fn has_variables(&self) -> bool {
        const DIGEST_OF_NOTHING: &str = "e3b0c44298fc1c14";
        self.variables_digest != DIGEST_OF_NOTHING
    }
}

/// The training that a replica's processes run, or want to begin.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrainingClaim {
    /// How many trainings the replica has run before this one in its generation.
    pub round: u32,
    /// The identity of the replica's first process.
    pub identity: TrainingIdentity,
    /// Whether that process has ended without an error.
    pub has_finished: bool,
}

/// The training to which the checkpoints of an order belong.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CurrentTraining {
    /// Counts the job's trainings from 1.
    pub number: u32,
    /// The generation in which it was last chosen.
    pub generation: Generation,
    /// The [round](TrainingClaim::round) for which it was chosen.
    pub round: u32,
    /// Where its checkpoints are, in the form of [`TrainingIdentity::folder`].
    pub folder: Option<String>,
    /// Whether the first unnamed training of the next generation is this one, whatever its
    /// identity. Replicas then need not wait for a decision.
    pub is_presumed: bool,
    /// The commands of some of the job's other trainings that have checkpoints.
    pub others: Vec<String>,
    /// Why no further training may begin in this generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}
