//! L2: serves Muster's search algorithms, and the metrics of its trials, to Katib's clients.

mod protocol;
mod server;
mod stopping;

pub use server::{TrialMetrics, serve};
