//! `muster pipeline list`

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_kinds::pipelines::RunState;
use muster_model::{Metadata, ObjectMeta};
use muster_pipelines::TaskState;
use serde_json::Value;

use super::fetch::KIND;
use crate::args::{Format, Global};
use crate::commands::get::{self, Get};
use crate::connect::connect;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{TableOptions, print_message, print_rows, printable, table_of};

/// For how many of the runs in progress the table says what they do. Each takes a request.
const MAX_EXPLAINED_RUNS: usize = 50;

pub(super) async fn run(global: &Global, args: Get) -> Result<ExitCode, Failure> {
    let format = args.output.output;
    let is_table = matches!(format, Format::Table | Format::Wide);
    if !is_table || args.watch || !args.what.is_empty() || !args.job.is_empty() {
        return get::run_for(global, KIND, args).await;
    }

    let client = connect(global)?;
    let request = api::ListRequest {
        kind: KIND.into(),
        namespace: if args.all_namespaces { String::new() } else { global.namespace.clone() },
        selector: args.selector,
        ..api::ListRequest::default()
    };

    let mut runs: Vec<(Listed, api::Object)> = Vec::new();
    for run in client.list(request).await?.items {
        runs.push((decode(&run.json)?, run));
    }
    if runs.is_empty() {
        print_message("no pipeline runs; `muster pipeline run FILE` starts one");
        return Ok(ExitCode::SUCCESS);
    }

    runs.sort_by(|(a, _), (b, _)| {
        a.metadata.creation_timestamp().cmp(&b.metadata.creation_timestamp())
    });
    let (listed, runs): (Vec<Listed>, Vec<api::Object>) = runs.into_iter().unzip();
    let options = TableOptions { namespaces: args.all_namespaces, ..TableOptions::of(format) };
    let mut table = table_of(&runs, options)?;
    if listed.iter().any(|run| run.hidden_display_name().is_some()) {
        table.header.push("display name");
        for (row, run) in table.rows.iter_mut().zip(&listed) {
            row.push(printable(run.hidden_display_name().unwrap_or_default()));
        }
    }

    let rows = table.rows.iter_mut().zip(&listed);
    let active = rows.filter(|(_, run)| run.status["state"] == RunState::Running.as_str());
    let mut has_details = false;
    for (row, run) in active.take(MAX_EXPLAINED_RUNS) {
        row.push(activity(&client, run).await.unwrap_or_default());
        has_details = true;
    }

    table.header.extend(has_details.then_some("detail"));
    print_rows(&table);
    Ok(ExitCode::SUCCESS)
}

/// A run without its pipeline, which may be large.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Listed {
    metadata: Metadata,
    spec: ListedSpec,
    status: Value,
}

#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ListedSpec {
    display_name: Option<String>,
}

impl Listed {
    /// Returns the `run_name` from the SDK, unless the run's own name starts with it. The display
    /// name of a scheduled run only repeats the schedule and the time.
    fn hidden_display_name(&self) -> Option<&str> {
        let display_name = self.spec.display_name.as_deref()?;
        let is_scheduled = self.metadata.owner().is_some_and(|owner| owner.kind == "RecurringRun");
        (!is_scheduled && !self.metadata.name().starts_with(display_name)).then_some(display_name)
    }
}

/// Says why a run waits, or else which of its steps are running.
async fn activity(client: &Client, run: &Listed) -> Option<String> {
    let namespace = run.metadata.namespace().unwrap_or_default();
    let stream = client.follow_pipeline_run(namespace, run.metadata.name(), true).await;
    let progress = stream.ok()?.next().await.ok()??;
    let is_running =
        |task: &&api::PipelineTask| TaskState::named(&task.state) == Some(TaskState::Running);
    let running = || progress.tasks.iter().filter(is_running);
    if let Some(task) = running().find(|task| !task.error.is_empty()) {
        return Some(format!("{} is waiting: {}", task.path, task.error.lines().next()?));
    }
    let mut steps = running().filter(|task| !task.job.is_empty());
    Some(match (steps.next(), steps.count()) {
        (None, _) => progress.error.clone(),
        (Some(first), 0) => first.path.clone(),
        (Some(first), others) => format!("{} and {others} more", first.path),
    })
}
