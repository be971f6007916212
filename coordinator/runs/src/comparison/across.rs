//! Compares jobs of different coordinators.

use std::path::PathBuf;

use muster_apiserver::Caller;
use muster_apiserver::subject::{Result, Subject};
use muster_folders::Store;
use muster_model::run_summary::RunPhase;
use muster_state::State;
use serde::{Deserialize, Serialize};

use super::{Comparison, RunName, Section, compare_facts, job};

/// A job in the data directory of a coordinator.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForeignRun {
    pub data: PathBuf,
    pub name: RunName,
    /// Its name in the comparison, because its own may be that of another run too.
    pub label: String,
    /// Whether its coordinator was killed while it ran, so that its stored phase is outdated.
    pub is_interrupted: bool,
}

/// Compares jobs, each in the state of its coordinator, for their owner. Their code must be in
/// `store`. Blocks.
///
/// # Errors
/// If a job does not exist.
pub fn compare_across(runs: &[(ForeignRun, State)], store: &Store) -> Result<Comparison> {
    let mut all = Vec::new();
    for (run, state) in runs {
        let RunName { kind, namespace, name } = &run.name;
        let mut facts = job::facts(state, &Caller::Owner, &Subject::new(kind, namespace, name)?)?;
        facts.run.name.clone_from(&run.label);
        if run.is_interrupted {
            // Of two values with one name, the later one counts.
            facts.add(Section::Results, "phase", RunPhase::Interrupted);
        }
        all.push(facts);
    }
    compare_facts(all, Some(store))
}
