//! L2: the processes, control groups and files of a machine, as the shim, the agent and the
//! commands see them.
//!
//! The shim links this crate, so it has no async runtime.

pub mod cgroup;
pub mod frame;
pub mod gpus;
pub mod installed;
pub mod memory;
pub mod paths;
pub mod processes;
pub mod programs;
pub mod replica;
pub mod rights;
pub mod socket;
