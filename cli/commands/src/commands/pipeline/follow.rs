//! Follows a pipeline run. Shows its graph on a terminal, and otherwise prints a line for each
//! change.

use std::collections::BTreeMap;
use std::process::ExitCode;

use muster_client::{Client, PipelineRunStream, api};
use muster_kinds::pipelines::RunState;
use serde_json::{Value, json};

use super::graph;
use crate::args::{Format, Global};
use crate::exit::{EXIT_INTERRUPTED, EXIT_JOB_FAILED, Failure};
use crate::json::decode;
use crate::output::{LiveView, line, print_message, print_value, printable};

/// The changes of a run's progress, across restarts of the coordinator.
pub(super) struct Updates<'u> {
    client: &'u Client,
    namespace: &'u str,
    run: &'u str,
    stream: PipelineRunStream,
    has_ended: bool,
}

impl<'u> Updates<'u> {
    pub(super) async fn open(
        client: &'u Client,
        global: &'u Global,
        run: &'u str,
    ) -> Result<Self, Failure> {
        let namespace = &global.namespace;
        let stream = client.follow_pipeline_run(namespace, run, false).await?;
        Ok(Self { client, namespace, run, stream, has_ended: false })
    }

    /// Returns the next progress, or `None` after that of a run that has ended.
    pub(super) async fn next(&mut self) -> Result<Option<api::PipelineRunProgress>, Failure> {
        while !self.has_ended {
            match self.stream.next().await {
                Ok(Some(progress)) => {
                    self.has_ended = is_over(&progress);
                    return Ok(Some(progress));
                }
                Err(error) if !error.is_transient() => return Err(error.into()),
                // The coordinator has a new leader or is restarting.
                _ => {
                    self.stream =
                        self.client.follow_pipeline_run(self.namespace, self.run, false).await?;
                }
            }
        }
        Ok(None)
    }
}

/// Shows the progress of a run, and its outputs when it ends.
pub(super) async fn follow(
    client: &Client,
    global: &Global,
    run: &str,
    format: Format,
    mut shown_warnings: Vec<String>,
) -> Result<ExitCode, Failure> {
    let view = LiveView::new();
    let mut printed_states: BTreeMap<String, String> = BTreeMap::new();
    let mut last = api::PipelineRunProgress::default();
    let mut updates = Updates::open(client, global, run).await?;
    loop {
        let next = tokio::select! {
            next = updates.next() => next?,
            _ = tokio::signal::ctrl_c() => {
                drop(view);
                print_message(format!("run {run:?} is still running; follow it with `muster \
                    pipeline follow {run}`, or stop it with `muster pipeline stop {run}`"));
                return Ok(ExitCode::from(EXIT_INTERRUPTED));
            }
        };

        let Some(next) = next else { break };
        for warning in &next.warnings {
            if !shown_warnings.contains(warning) {
                view.print_message(&format!("warning: {run}: {}", printable(warning)));
                shown_warnings.push(warning.clone());
            }
        }

        last = next;
        if !view.show(|height| graph::lines(run, &last, height)) {
            graph::changes(&last, &mut printed_states).iter().for_each(print_message);
        }
    }

    drop(view);
    report_outcome(run, &last, format)
}

pub(super) fn is_over(progress: &api::PipelineRunProgress) -> bool {
    RunState::named(&progress.state).is_some_and(RunState::is_final)
}

/// Prints the outcome and outputs of a run, and returns the exit code.
fn report_outcome(
    run: &str,
    last: &api::PipelineRunProgress,
    format: Format,
) -> Result<ExitCode, Failure> {
    let outputs: Value = decode(&last.outputs)?;
    match format {
        Format::Json | Format::Yaml => {
            let task = |task: &api::PipelineTask| {
                let earlier = task.earlier_attempts.iter();
                let earlier =
                    earlier.map(|attempt| json!({"job": attempt.job, "error": attempt.error}));
                json!({
                    "path": task.path, "name": task.name, "state": task.state, "error": task.error,
                    "job": task.job, "earlierAttempts": earlier.collect::<Vec<_>>(),
                })
            };
            let tasks: Vec<Value> = last.tasks.iter().map(task).collect();
            let value = json!({
                "run": run,
                "state": last.state,
                "error": last.error,
                "outputs": outputs,
                "tasks": tasks,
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

    match RunState::named(&last.state) {
        Some(RunState::Succeeded) => {
            print_message(format!("{run} succeeded"));
            Ok(ExitCode::SUCCESS)
        }
        Some(RunState::Canceled) => {
            print_message(format!("{run} was stopped"));
            Ok(ExitCode::from(EXIT_JOB_FAILED))
        }
        _ => {
            print_message(format!(
                "{run} failed: {}\nto retry the failed steps with the same code: muster pipeline retry \
                 {run}\nafter an edit, run the pipeline's file again",
                last.error
            ));
            Ok(ExitCode::from(EXIT_JOB_FAILED))
        }
    }
}
