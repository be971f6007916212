//! Host facilities: processes, control groups, the boot clock, randomness and Unix sockets.

pub(crate) mod activity;
pub mod clock;
pub(crate) mod exit_watch;
pub(crate) mod inspection;
pub mod limits;
pub mod random;
pub(crate) mod seccomp;

pub use muster_host::{cgroup, memory, processes, programs, rights, socket};
