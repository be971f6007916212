//! L2: what Muster knows about Slurm, in whose allocations it can run.
//!
//! Each Slurm job has its own [directory](JobDirectory) and daemons, which run as a [step]. No
//! other crate reads Slurm's variables or calls its commands.

mod allocation;
mod command;
mod details;
mod directory;
mod queue;
pub mod step;
mod summaries;
pub mod variables;

pub use allocation::{Allocation, InvalidVariable, JobId, JobKey, TaskId, current_job, is_ignored};
pub use command::CommandError;
pub use details::{GpuOwner, GpusPerNode, JobDetails};
pub use directory::{Attempt, JobDirectory, Stage};
pub use queue::{JobState, Queue};
pub use summaries::{JobRun, Summaries};
