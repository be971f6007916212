//! The Pareto front of an experiment with several objectives.

use muster_kinds::experiments::{Assignment, ParetoTrial};

use crate::output::{TextTable, line, print_rows};

/// Prints the Pareto front, if the experiment has one.
pub(crate) fn show_front(front: &[ParetoTrial]) {
    if front.is_empty() {
        return;
    }

    let pairs = |list: &[Assignment]| {
        let pair = |entry: &Assignment| format!("{}={}", entry.name, entry.value);
        list.iter().map(pair).collect::<Vec<_>>().join(" ")
    };
    let row = |trial: &ParetoTrial| {
        let name = format!("  {}", trial.trial_name);
        vec![name, pairs(&trial.objectives), pairs(&trial.parameter_assignments)]
    };
    line("\nPareto front, the trials that no other one beats in all objectives:");
    let header = vec!["  TRIAL", "OBJECTIVES", "PARAMETERS"];
    print_rows(&TextTable { header, rows: front.iter().map(row).collect() });
}
