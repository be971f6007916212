//! L1: what follows from objects that act by themselves.
//!
//! ```text
//!  a new state, an answer from outside, a moment that has come
//!        -> Manager: which objects does that concern?
//!        -> Controller::reconcile(object, what it owns, answers, now) -> Outcome       pure
//!        -> one command: all of the step is committed, or nothing; decide() checks it again
//! ```
//!
//! A leader that dies in between neither loses nor repeats anything: what was committed shows in the state, and what was not
//! follows from the state again. For the same reason nothing here is stored: a new leader looks at every object once.
//!
//! The leader's loop and the simulator drive the same [`Manager`].

mod admission;
mod cache;
mod conditions;
mod controller;
mod experiment_results;
mod experiments;
mod foreground;
mod jobs;
mod manager;
mod namespaces;
mod orphans;
mod question;
mod recurring;
mod runs;
mod services;
mod trials;
mod versions;
mod wakes;

pub use controller::{Controller, Outcome, View, owner_reference};
pub use experiment_results::{ExperimentResults, Measured, Trial};
pub use experiments::Experiments;
pub use jobs::{creation, is_held, known_runtimes, shown_job};
pub use manager::{Concern, Manager, Task};
pub use namespaces::Namespaces;
pub use question::{Answer, Proposal, Question, Reply};
pub use recurring::Recurring;
pub use runs::{RunProgress, Runs, run_progress, run_spec};
pub use services::{db_manager, served_algorithms, stopping_services, suggestion_services};
pub use trials::Trials;
pub use versions::{PipelineVersion, pipeline_version};
