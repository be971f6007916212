//! `muster explain` for experiments and pipeline runs: why their jobs wait, and their warnings.

use std::process::ExitCode;

use muster_client::Client;
use muster_kinds::ResourceStatus;
use muster_kinds::experiments::{EXPERIMENTS, ExperimentStatus};
use muster_pipelines::TaskState;
use serde::Serialize;
use serde_json::json;

use crate::args::{Format, Global};
use crate::cluster::objects;
use crate::commands::experiment::queued::QueuedTrials;
use crate::commands::experiment::results::Results;
use crate::commands::pipeline::fetch::progress;
use crate::exit::Failure;
use crate::output::{line, print_value, printable};
use crate::target::get_request;

/// How many waiting steps of a run are listed.
const MAX_LISTED_STEPS: usize = 10;

#[derive(Serialize)]
pub(super) struct Explanation<'e> {
    kind: &'static str,
    namespace: &'e str,
    name: &'e str,
    phase: String,
    detail: String,
    warnings: Vec<String>,
}

impl<'e> Explanation<'e> {
    pub(super) async fn of_experiment(
        client: &Client,
        global: &'e Global,
        name: &'e str,
    ) -> Result<Self, Failure> {
        let object = client.get(get_request(EXPERIMENTS, &global.namespace, name)).await?;
        let object = objects::parse(&object)?;
        let status = ExperimentStatus::of(&object)?;
        let results = Results::fetch(client, &object).await?;
        let queued = QueuedTrials::fetch(client, &global.namespace, &results).await?;

        let mut lines: Vec<String> = Vec::new();
        match &status.waiting_for {
            Some(_) if status.waiting_for == queued.reason => {}
            Some(reason) => lines.push(format!("its trials are waiting: {reason}")),
            None => lines.extend(status.conditions.message().map(str::to_owned)),
        }
        lines.extend(queued.describe());

        Ok(Self {
            kind: "Experiment",
            namespace: &global.namespace,
            name,
            phase: status.conditions.state().to_string(),
            detail: lines.join("\n"),
            warnings: status.warnings,
        })
    }

    pub(super) async fn of_run(
        client: &Client,
        global: &'e Global,
        name: &'e str,
    ) -> Result<Self, Failure> {
        let progress = progress(client, global, name).await?;
        let waiting = progress.tasks.iter().filter(|task| {
            TaskState::named(&task.state) == Some(TaskState::Running) && !task.error.is_empty()
        });
        let mut lines: Vec<String> = progress.error.lines().map(str::to_owned).collect();
        for task in waiting.take(MAX_LISTED_STEPS) {
            lines.push(format!("step {:?} is waiting: {}", task.path, task.error));
        }

        Ok(Self {
            kind: "PipelineRun",
            namespace: &global.namespace,
            name,
            phase: progress.state,
            detail: lines.join("\n"),
            warnings: progress.warnings,
        })
    }

    pub(super) fn print(&self, format: Format) -> Result<ExitCode, Failure> {
        if matches!(format, Format::Json | Format::Yaml) {
            print_value(&json!(self), format)?;
            return Ok(ExitCode::SUCCESS);
        }

        line(format!("{} {} is {}", self.kind, self.name, self.phase));
        for text in self.detail.lines() {
            line(format!("  {}", printable(text)));
        }
        for warning in &self.warnings {
            line(format!("  Warning: {}", printable(warning)));
        }
        Ok(ExitCode::SUCCESS)
    }
}
