//! Prints runs for `muster get`.

use std::time::Duration;

use muster_client::{Client, api};
use muster_web::parameters_of_command;
use serde_json::{Value, json};

use super::{Filter, Run, is_earlier_run, list};
use crate::args::{Format, Global};
use crate::exit::Failure;
use crate::output::{
    Spinner, TableOptions, TextTable, age, elapsed, line, print_list, print_message, print_rows,
    print_value, rounded,
};

/// How many runs `muster get` lists below the jobs.
const MAX_RECENT_RUNS: usize = 10;
/// The maximum width of a command in a table.
const MAX_COMMAND_WIDTH: usize = 60;
/// How many metrics a row has, unless the table is wide.
const MAX_METRICS: usize = 3;

/// `muster get runs [NAME]`
pub(crate) async fn print(
    client: &Client,
    global: &Global,
    name: Option<&str>,
    format: Format,
) -> Result<(), Failure> {
    let listing = list(client, global, Filter::default());
    let mut runs = Spinner::show_during("listing", listing).await?;
    runs.retain(|run| name.map_or_else(|| is_shown(run), |name| is_named(run, name)));
    match format {
        Format::Table | Format::Wide if runs.is_empty() => {
            print_message("nothing found; `muster pipeline list` lists pipeline runs");
        }
        Format::Table | Format::Wide => print_rows(&table(&runs, format)),
        Format::Name => runs.iter().for_each(|run| line(format!("run/{}", run.record.name))),
        Format::Json | Format::Yaml => {
            let items = runs.iter().map(to_json).collect::<Result<Vec<_>, _>>()?;
            print_value(&json!({"kind": "List", "items": items}), format)?;
        }
    }
    Ok(())
}

/// Prints jobs, and the most recent runs below them. `max_ended` has limited the jobs.
pub(crate) async fn print_jobs_and_runs(
    client: &Client,
    global: &Global,
    jobs: &[api::Object],
    max_ended: Option<u32>,
    options: TableOptions,
) -> Result<(), Failure> {
    let mut runs = list(client, global, Filter { name: None, max_ended }).await?;
    runs.retain(is_shown);
    runs.truncate(MAX_RECENT_RUNS);
    if runs.is_empty() {
        return print_list(jobs, options);
    }
    if !jobs.is_empty() {
        print_list(jobs, options)?;
        line("");
    }
    print_rows(&table(&runs, options.format));
    Ok(())
}

/// The runs of `train` include those that became `train-2` because it was still running.
fn is_named(run: &Run, name: &str) -> bool {
    let program = run.job.as_ref().and_then(|job| job.program.as_deref());
    run.record.name == name || program == Some(name)
}

/// A manifest that has run only once appears only among the jobs.
fn is_shown(run: &Run) -> bool {
    run.job.as_ref().is_none_or(|job| {
        job.program.is_some() || is_earlier_run(&job.reference) || job.summary.run_number > Some(1)
    })
}

fn metrics(run: &Run) -> &[api::LastValue] {
    run.job.as_ref().map_or(&[], |job| &job.summary.last_values)
}

fn table(runs: &[Run], format: Format) -> TextTable {
    let is_wide = format == Format::Wide;
    let has_metrics = runs.iter().any(|run| !metrics(run).is_empty());
    let mut header = vec!["RUN", "RESULT", "DURATION", "AGE", "COMMAND"];
    if is_wide {
        header.extend(["DIRECTORY", "DETAIL"]);
    }
    header.extend(has_metrics.then_some("METRICS"));

    let mut rows = Vec::new();
    for run in runs {
        let record = &run.record;
        let mut command = record.command_line();
        if !is_wide && command.chars().count() > MAX_COMMAND_WIDTH {
            command = command.chars().take(MAX_COMMAND_WIDTH - 3).chain("...".chars()).collect();
        }
        let name = run.id().unwrap_or_else(|| record.name.clone());
        let duration = record.duration().map_or("-".to_owned(), format_duration);
        let mut row = vec![name, record.phase.clone(), duration, age(record.created_ms), command];

        if is_wide {
            let detail = record.detail.lines().next().unwrap_or_default();
            row.extend([record.directory.clone(), detail.to_owned()]);
        }
        if has_metrics {
            row.push(format_metrics(metrics(run), if is_wide { usize::MAX } else { MAX_METRICS }));
        }
        rows.push(row);
    }
    TextTable { header, rows }
}

fn format_metrics(values: &[api::LastValue], limit: usize) -> String {
    let mut words = Vec::new();
    for api::LastValue { name, value } in values.iter().take(limit) {
        words.push(format!("{}={}", name.escape_debug(), rounded(*value)));
    }
    if values.len() > limit {
        words.push("...".to_owned());
    }
    words.join(" ")
}

/// Formats a duration, with tenths of a second if it is short.
fn format_duration(span: Duration) -> String {
    if span < Duration::from_secs(10) {
        format!("{:.1}s", span.as_secs_f64())
    } else {
        elapsed(span)
    }
}

fn to_json(run: &Run) -> Result<Value, Failure> {
    let record = &run.record;
    let mut item = serde_json::to_value(record).map_err(std::io::Error::other)?;
    let duration = record.duration().and_then(|span| u64::try_from(span.as_millis()).ok());
    item["command"] = record.shown_command().into();
    item["durationMs"] = duration.into();
    item["output"] = run.log.as_ref().map(|file| file.to_string_lossy()).into();
    item["run"] = run.id().into();

    let words: Vec<&str> = record.command.iter().map(String::as_str).collect();
    item["parameters"] = parameters_of_command(&words).into_iter().collect();

    // The metrics of a run that the cluster has deleted are unknown.
    item["metrics"] = if run.job.is_some() { json!({}) } else { Value::Null };
    for api::LastValue { name, value } in metrics(run) {
        // JSON has no numbers for `nan` and `inf`.
        item["metrics"][name] =
            if value.is_finite() { json!(value) } else { json!(value.to_string().to_lowercase()) };
    }
    Ok(item)
}
