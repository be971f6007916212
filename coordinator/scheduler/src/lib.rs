//! L1: schedules whole gangs, or explains why they have to wait.
//!
//! [`plan()`] is a pure function of a snapshot, a policy and the time. It runs outside of the thread that drives Raft; the
//! state machine checks each placement again before it is committed.

mod candidate;
mod explain;
mod fit;
mod plan;
mod policy;

pub use plan::{Plan, plan};
pub use policy::Policy;
