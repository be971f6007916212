//! L2: Katib's gRPC protocol, in both directions.
//!
//! The leader calls [`suggest`] and [`stopping_rules`] for experiments whose algorithm runs in an
//! external service. [`serve`] offers Muster's own algorithms, and the metrics of its trials, to
//! Katib's clients.

mod client;
mod protocol;
mod server;
mod stopping;

pub use client::{Error, ServiceError, stopping_rules, suggest};
pub use server::{TrialMetrics, serve};
