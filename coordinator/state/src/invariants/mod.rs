//! Invariants of every state and every transition, one per file. Tests and the simulator check them
//! after every step. A violation means a bug in `decide`, and is found before the change is
//! proposed.

mod arrays;
mod capacity;
mod contents;
mod final_jobs;
mod indexes;
mod ledger;
mod phases;
mod preemptions;
mod references;
mod tallies;
mod timers;
mod transitions;
mod usage;
mod whole_gangs;

use derive_more::Display;

use crate::state::State;

/// An invariant that does not hold.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("invariant '{invariant}' does not hold: {detail}")]
pub struct Violation {
    /// The name of the invariant.
    pub invariant: &'static str,
    /// The records that violate it.
    pub detail: String,
}

impl std::error::Error for Violation {}

/// Checks everything that must hold in one state.
///
/// # Errors
/// The first violation.
pub fn check(state: &State) -> Result<(), Violation> {
    references::check(state)?;
    whole_gangs::check(state)?;
    arrays::check(state)?;
    tallies::check(state)?;
    phases::check(state)?;
    preemptions::check(state)?;
    final_jobs::check(state)?;
    timers::check(state)?;
    contents::check(state)?;
    ledger::check(state)?;
    usage::check(state)?;
    indexes::check(state)
}

/// Checks everything that must hold between a state and the one that follows it.
///
/// # Errors
/// The first violation.
pub fn check_step(before: &State, after: &State) -> Result<(), Violation> {
    transitions::check(before, after)
}

/// Checks that no node has more reserved than its capacity, except for GPUs that were already
/// reserved `before`. This holds unless a node re-registers with less of another resource.
///
/// # Errors
/// The first violation.
pub fn check_capacity(before: &State, after: &State) -> Result<(), Violation> {
    capacity::check(before, after)
}

fn violated(invariant: &'static str, detail: impl Into<String>) -> Result<(), Violation> {
    Err(Violation { invariant, detail: detail.into() })
}
