//! Runs in the allocation of a Slurm job, which has its own directory and daemons.

pub(crate) mod choice;
pub(crate) mod default_daemon;
pub(crate) mod ledger;
pub mod login;
pub mod messages;
pub(crate) mod session;
mod start;
pub mod stop;

use muster_model::ErrorCode;

pub use muster_disk::ignore_slurm_logs;

pub use self::session::accepts_connections;
use crate::exit::Failure;

/// The hidden command that runs a node's daemons as a task of the job's step.
pub const TASK_COMMAND: &str = "slurm-task";
/// Its option for a start without `srun`.
pub const DIRECT_ARGUMENT: &str = "--direct";
/// Its option for a job that may use all GPUs of its nodes, although Slurm names none.
pub const ALL_GPUS_ARGUMENT: &str = "--all-gpus";

/// Returns the error for daemons that cannot start.
pub fn not_started(reason: impl std::fmt::Display) -> Failure {
    let message = format!("Muster cannot start in this Slurm job: {reason}");
    Failure::unreachable(ErrorCode::DAEMON_START_FAILED, message)
}
