//! Compares jobs of different coordinators.

use muster_apiserver::Caller;
use muster_apiserver::subject::{Result, Subject};
use muster_folders::Store;
use muster_model::run_summary::RunPhase;
use muster_runs::comparison::ForeignRun;
use muster_state::State;

use super::{Comparison, RunName, Section, compare_facts, job};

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
