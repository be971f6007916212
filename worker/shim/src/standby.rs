//! Standbys, which make restarts warm (`docs/development/adr/0029-standbys.md`).
//!
//! A standby is the replica of the next generation, prepared while the current one runs. It has a
//! fresh interpreter for each Python process of the current replica, which has run the program's
//! leading imports. When the generation starts, each new Python process compares itself with such
//! an interpreter, and lets it run the program if they are equal.

mod calls;
mod import_records;
mod interpreters;
mod ports;
mod stand_ins;

use muster_model::{GenerationContext, RestartArguments};
use serde::{Deserialize, Serialize};

pub use calls::PythonCall;
pub(crate) use calls::{Renaming, python_calls};
pub(crate) use import_records::ImportRecords;
pub(crate) use interpreters::{Interpreters, PLANNER_ARGUMENTS};
pub(crate) use ports::{PortUse, next_context, preferred_port};
pub(crate) use stand_ins::StandIns;

/// What a running replica expects its next generation to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forecast {
    /// The name of the running replica's directory.
    pub directory_name: String,
    /// The marker of the running replica.
    pub marker: String,
    /// The generation in which `calls` were made.
    pub started_with: GenerationContext,
    /// The expected addresses and ports.
    pub next: GenerationContext,
    pub calls: Vec<PythonCall>,
    /// Whether the standby is worth its imports only if they take no cores from the job.
    #[serde(default)]
    pub needs_idle_cores: bool,
}

impl Forecast {
    /// Expects each call to get the job's arguments for restarts, as launchers pass them on.
    pub fn add_restart_arguments(&mut self, arguments: &RestartArguments) {
        for call in &mut self.calls {
            call.command.extend_from_slice(&arguments.words);
            call.variables.push((RestartArguments::VARIABLE.into(), None));
        }
    }
}

/// Whether a replica's next start will be warm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    Warm,
    /// It may still become warm. The text says what is missing.
    NotYet(String),
    /// It stays cold, for this reason.
    Cold(String),
}
