//! Errors for commands and reads.

use muster_consensus::MemberId;
use muster_model::Reason;
use muster_state::Accepted;
use thiserror::Error;

/// The result of a command.
pub type Outcome = Result<Accepted, Refused>;

/// A member's disk has too little free space for further changes.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{directory} has {} KiB left; delete jobs, or free some space there.", .free_bytes >> 10)]
pub struct NoRoom {
    /// The member's data directory.
    pub directory: String,
    /// The free space on its file system.
    pub free_bytes: u64,
}

/// Why a command or read failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Refused {
    /// The state machine rejected the command.
    #[error(transparent)]
    Rejected(Reason),
    /// This member is not the leader.
    #[error("this member does not lead{}; try again", hint(.leader))]
    NotLeader {
        /// The member that leads, if one is known.
        leader: Option<MemberId>,
        /// Whether the command was already proposed and may still be committed. Retry with the same
        /// request id.
        undecided: bool,
    },
    /// The coordinator is overloaded.
    #[error("the coordinator is overloaded; try again in a moment")]
    Overloaded,
    /// The disk is full.
    #[error(
        "the coordinator's disk is full, so it accepts nothing new; what it knows is safe and what \
         runs goes on. {0}"
    )]
    DiskFull(NoRoom),
    /// The member is shutting down.
    #[error("the coordinator is stopping; try again")]
    Stopping,
}

fn hint(leader: &Option<MemberId>) -> String {
    leader.map(|member| format!(" (member {member} does)")).unwrap_or_default()
}
