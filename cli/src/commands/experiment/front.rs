//! The Pareto front of an experiment with several objectives.

use serde_json::Value;

use crate::output::{TextTable, line, print_rows};

/// Prints the Pareto front, if the experiment has one.
pub(crate) fn show_front(experiment: &Value) {
    let Some(front) = experiment["status"]["paretoFront"].as_array() else { return };
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let pairs = |list: &Value| {
        let pair = |entry: &Value| format!("{}={}", text(&entry["name"]), text(&entry["value"]));
        list.as_array().into_iter().flatten().map(pair).collect::<Vec<_>>().join(" ")
    };
    let row = |entry: &Value| {
        let name = format!("  {}", text(&entry["trialName"]));
        vec![name, pairs(&entry["objectives"]), pairs(&entry["parameterAssignments"])]
    };
    line("\nPareto front, the trials that no other one beats in all objectives:");
    let header = vec!["  TRIAL", "OBJECTIVES", "PARAMETERS"];
    print_rows(&TextTable { header, rows: front.iter().map(row).collect() });
}
