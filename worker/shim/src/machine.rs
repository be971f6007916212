//! Host facilities: processes, control groups, the boot clock, randomness and Unix sockets.

pub(crate) mod activity;
pub mod cgroup;
pub mod clock;
pub(crate) mod exit_watch;
pub(crate) mod inspection;
pub mod limits;
pub mod memory;
pub mod processes;
pub mod programs;
pub mod random;
pub mod rights;
pub(crate) mod seccomp;
pub mod socket;
