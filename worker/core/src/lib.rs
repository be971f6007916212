//! L1: the agent's pure logic. It turns desired and observed replica state into actions.

mod health;
pub mod launch;
mod lease;
mod pulse;
mod replicas;
pub mod training;

pub use health::{Health, Outcome};
pub use lease::{Deadline, FencingPromise, Heartbeat, LeaderQuery, LeaderStatus, LeaseTracker};
pub use pulse::{PULSE_INTERVAL, Pulse};
pub use replicas::{Action, Observation, Order, Replicas, Update};
