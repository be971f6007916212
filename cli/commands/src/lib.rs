//! L2: the commands of `muster` that are clients of a cluster, and what all commands share.
//!
//! This crate depends on no daemon, nor on the state machine, the page or the shim. So it compiles
//! beside them, and an edit there does not compile it again.

pub mod args;
pub mod broken_streams;
mod cluster;
pub mod commands;
pub mod connect;
pub mod daemon;
mod discovery;
pub mod exit;
mod files;
#[cfg(test)]
mod generated_pages;
mod inference;
pub mod installer;
pub mod interrupts;
mod jobs;
mod json;
mod known_members;
mod last_member;
mod login;
pub mod node_paths;
pub mod output;
mod own_team;
pub mod program;
mod project;
mod prompt;
mod resolve;
mod runs;
pub mod runtime;
pub mod slurm;
mod target;
