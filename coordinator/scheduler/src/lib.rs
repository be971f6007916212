//! L1: decides which jobs start where, which give way, and why the others wait.
//!
//! The owner of a [`Cluster`] tells it of every change and asks it for a [`Plan`]. The scheduler
//! runs outside of the thread that drives Raft; the state machine checks each action again before
//! it is committed. docs/reference/scheduling/policy.md describes the policy.

mod cluster;
mod holdings;
mod id_map;
mod job;
mod line;
mod maintenance;
pub mod nodes;
mod order;
mod outlook;
mod policy;
pub mod quotas;
pub mod replay;
mod round;
mod stored;
#[cfg(test)]
mod tests;
mod users;

pub use cluster::{Cluster, Plan};
pub use round::Commitments;
