//! Finds the runs of Slurm jobs for commands other than `muster run`, on any machine that shares
//! the home.
//!
//! | the command names | it goes to |
//! |---|---|
//! | something in the Slurm job in which it runs | that job's coordinator |
//! | `train@s4711`, or a `train` whose newest run is in a Slurm job | that job's coordinator while it runs, and afterwards a [reader] |
//! | anything else | the default data directory |

mod deletion;
mod jobs;
mod names;
pub mod reader;
mod route;

pub(crate) use self::deletion::delete;
pub(crate) use self::jobs::Allocations;
pub(crate) use self::names::Word;
pub(crate) use self::route::{Access, Route, default_client};
