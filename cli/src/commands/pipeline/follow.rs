//! Follows a pipeline run. Shows its graph on a terminal, and otherwise prints a line for each
//! change.

use std::collections::BTreeMap;
use std::process::ExitCode;

use muster_client::{Client, api};
use serde_json::{Value, json};

use super::graph;
use crate::args::{Format, Global};
use crate::exit::{EXIT_INTERRUPTED, EXIT_JOB_FAILED, Failure};
use crate::output::{LiveView, line, print_message, print_value};

/// Shows the progress of a run, and its outputs when it ends.
pub(super) async fn follow(
    client: &Client,
    global: &Global,
    run: &str,
    format: Format,
) -> Result<ExitCode, Failure> {
    let view = LiveView::new();
    let mut printed_states: BTreeMap<String, String> = BTreeMap::new();
    let mut last = api::PipelineRunProgress::default();
    let mut progress = client.follow_pipeline_run(&global.namespace, run, false).await?;
    loop {
        let next = tokio::select! {
            next = progress.next() => next,
            _ = tokio::signal::ctrl_c() => {
                drop(view);
                print_message(format!("{run} is still running; muster pipeline follow {run} shows it, muster pipeline stop {run} stops it"));
                return Ok(ExitCode::from(EXIT_INTERRUPTED));
            }
        };
        match next {
            Ok(Some(next)) => last = next,
            Ok(None) if is_over(&last) => break,
            Err(error) if !error.is_transient() => return Err(error.into()),
            // The coordinator has a new leader or is restarting.
            _ => {
                progress = client.follow_pipeline_run(&global.namespace, run, false).await?;
                continue;
            }
        }
        if !view.show(|height| graph::lines(run, &last, height)) {
            graph::changes(&last, &mut printed_states).iter().for_each(print_message);
        }
    }
    drop(view);
    report_outcome(run, &last, format)
}

pub(super) fn is_over(progress: &api::PipelineRunProgress) -> bool {
    ["SUCCEEDED", "FAILED", "CANCELED"].contains(&&*progress.state)
}

/// Prints the outcome and outputs of a run, and returns the exit code.
fn report_outcome(
    run: &str,
    last: &api::PipelineRunProgress,
    format: Format,
) -> Result<ExitCode, Failure> {
    let outputs: Value = serde_json::from_slice(&last.outputs).unwrap_or_default();
    match format {
        Format::Json | Format::Yaml => {
            let task = |task: &api::PipelineTask| json!({"path": task.path, "name": task.name, "state": task.state, "error": task.error, "job": task.job});
            let tasks: Vec<Value> = last.tasks.iter().map(task).collect();
            let value = json!({
                "run": run, "state": last.state, "error": last.error, "outputs": outputs, "tasks": tasks,
            });
            print_value(&value, format)?;
        }
        Format::Name => line(format!("pipelinerun/{run}")),
        Format::Table | Format::Wide => {
            for (name, value) in outputs["parameters"].as_object().into_iter().flatten() {
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                line(format!("{name}={text}"));
            }
        }
    }
    match &*last.state {
        "SUCCEEDED" => {
            print_message(format!("{run} succeeded"));
            Ok(ExitCode::SUCCESS)
        }
        "CANCELED" => {
            print_message(format!("{run} was stopped"));
            Ok(ExitCode::from(EXIT_JOB_FAILED))
        }
        _ => {
            print_message(format!(
                "{run} failed: {}\nmuster pipeline retry {run} retries the failed steps",
                last.error
            ));
            Ok(ExitCode::from(EXIT_JOB_FAILED))
        }
    }
}
