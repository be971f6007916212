//! Shows the metrics of a trial in a terminal.

use muster_client::{Client, api};
use muster_model::{ObjectMeta, is_of_last_attempt};
use serde_json::Value;

use super::summary::sparkline;
use crate::exit::Failure;
use crate::output::{TextTable, line, print_rows};

/// Prints the metrics of a trial, each with its curve.
pub(crate) async fn show(client: &Client, trial: &Value) -> Result<(), Failure> {
    let namespace = trial.namespace().unwrap_or_default();
    let measured = client.metrics(namespace, trial.name()).await?.metrics;
    if measured.is_empty() {
        return Ok(());
    }
    line("\nMetrics:");
    let header = vec!["  NAME", "VALUES", "LATEST", "CURVE"];
    print_rows(&TextTable { header, rows: measured.iter().map(row).collect() });
    Ok(())
}

fn row(metric: &api::MeasuredMetric) -> Vec<String> {
    let current = metric.values.iter().filter(|value| is_of_last_attempt(value.number));
    let numbers = current.filter_map(|value| value.value.trim().parse().ok());
    let numbers: Vec<f64> = numbers.filter(|number: &f64| number.is_finite()).collect();
    let last = metric.values.last().cloned().unwrap_or_default();
    vec![format!("  {}", metric.name), last.number.to_string(), last.value, sparkline(&numbers)]
}
