//! Finds the runs of Slurm jobs for commands other than `muster run`, on any machine that shares
//! the home.
//!
//! - What the Slurm job of the command itself has, its coordinator serves.
//! - `train@s4711`, and a `train` whose newest run is in a Slurm job, go to that job's coordinator
//!   while it runs, and afterwards to a [reader].
//! - Anything else goes to the default data directory.

mod deletion;
mod jobs;
mod names;
pub mod reader;
mod route;
mod slurm_run;

pub(crate) use self::deletion::delete;
pub(crate) use self::jobs::Allocations;
pub(crate) use self::names::Word;
pub(crate) use self::route::{Access, Route, default_client, has_default_coordinator};
pub(crate) use self::slurm_run::SlurmRun;
