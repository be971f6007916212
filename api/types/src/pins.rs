//! Pins. A pin is a name that holds one checkpoint and exempts it from `keep` and `max_bytes`.

use serde::{Deserialize, Serialize};

use crate::checkpoint::CheckpointId;
use crate::copies::Committed;
use crate::ids::Generation;

/// Limit for the pins of a job.
pub const MAX_PINS: usize = 16;
/// The pin that Muster puts on the last checkpoint with finite weights, once a training diverges.
pub const LAST_FINITE: &str = "last-finite";
const MAX_NAME_BYTES: usize = 63;

/// A pin and the checkpoint that it holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    pub name: String,
    pub checkpoint: Committed,
}

/// Orders the requests of a program, so that a repeated report applies each of them only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PinId {
    pub generation: Generation,
    pub number: u64,
}

/// A program's request to move or remove a pin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinRequest {
    pub id: PinId,
    pub name: String,
    /// The checkpoint to pin, which may be uncommitted yet. `None` removes the pin.
    pub checkpoint: Option<CheckpointId>,
}

/// Why a checkpoint cannot be pinned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NoPin {
    /// The name is invalid.
    #[error("the name of a pin has 1 to {MAX_NAME_BYTES} letters, digits, '.', '-' or '_'")]
    InvalidName,
    /// The checkpoint was aborted or deleted.
    #[error("checkpoint {0} is not kept")]
    NotKept(CheckpointId),
    /// The job has reached [`MAX_PINS`].
    #[error("a job has at most {MAX_PINS} pins; remove one, or move one by using its name again")]
    TooMany,
}

/// Validates the name of a pin.
///
/// # Errors
/// If the name is empty or too long, or has an invalid character.
pub fn check_name(name: &str) -> Result<(), NoPin> {
    let is_valid = (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    if is_valid { Ok(()) } else { Err(NoPin::InvalidName) }
}
