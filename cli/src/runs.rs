//! The runs of `muster run -- PROGRAM`: those whose jobs exist, and earlier ones from the data
//! directory.

pub(crate) mod history;
pub(crate) mod record;

use std::path::PathBuf;
use std::time::Duration;

use muster_client::{Client, api};
use muster_model::ErrorCode;
use serde_json::{Value, json};

use self::history::{RunHistory, StoredRun};
use self::record::Record;
use crate::args::{Format, Global};
use crate::exit::Failure;
use crate::json::decode;
use crate::output::age;
use crate::output::{
    TableOptions, TextTable, elapsed, line, print_list, print_message, print_rows, print_value,
};

/// The type name for runs in `muster get`.
pub(crate) const RESOURCE_TYPE: &str = "runs";
/// How many runs `muster get` lists below the jobs.
const MAX_RECENT_RUNS: usize = 10;
/// The maximum width of a command in a table.
const MAX_COMMAND_WIDTH: usize = 60;

/// `muster get runs`
pub(crate) async fn print(client: &Client, global: &Global, format: Format) -> Result<(), Failure> {
    let jobs = client.list(jobs_request(global)).await?.items;
    let runs = all_runs(global, &jobs)?;
    match format {
        Format::Table | Format::Wide if runs.is_empty() => print_message("nothing found"),
        Format::Table | Format::Wide => print_rows(&table(&runs, format)),
        Format::Name => runs.iter().for_each(|stored| line(format!("run/{}", stored.run.name))),
        Format::Json | Format::Yaml => {
            let items = runs.iter().map(to_json).collect::<Result<Vec<_>, _>>()?;
            print_value(&json!({"kind": "List", "items": items}), format)?;
        }
    }
    Ok(())
}

/// Prints jobs, and the most recent runs below them.
pub(crate) fn print_jobs_and_runs(
    global: &Global,
    jobs: &[api::Object],
    options: TableOptions,
) -> Result<(), Failure> {
    let mut runs = all_runs(global, jobs)?;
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

/// The source of the output that `muster logs` shows without a name.
pub(crate) enum LastRun {
    Job(api::Ref),
    /// The output of a run whose job is gone.
    File(PathBuf),
}

/// Finds the most recent run of a program or a manifest, and tells the user which one it is.
pub(crate) async fn last(client: &Client, global: &Global) -> Result<LastRun, Failure> {
    let request =
        api::ListRequest { max_ended: Some(100), skip_owned: true, ..jobs_request(global) };
    let mut jobs = Vec::new();
    for job in client.list(request).await?.items {
        // A coordinator of version 0.2 also returns the jobs of experiments and schedules.
        if !decode::<Value>(&job.json)?["metadata"]["ownerReferences"].is_array() {
            jobs.push(job);
        }
    }

    let created = |job: &api::Object| job.summary.as_ref().map_or(0, |summary| summary.created_ms);
    let newest = jobs.iter().max_by_key(|job| created(job));
    let stored = RunHistory::all(global, &global.namespace)?.into_iter();
    let stored = stored.filter_map(|stored| Some((stored.run, stored.log?)));
    let stored = stored.max_by_key(|(run, _)| run.created_ms);
    match (newest, stored) {
        (Some(job), stored)
            if stored.as_ref().is_none_or(|(run, _)| run.created_ms < created(job)) =>
        {
            let reference = job.r#ref.clone().unwrap_or_default();
            let command = Record::of(job)?.map(|run| format!(": {}", run.command_line()));
            print_message(format!(
                "the last run is {}{}",
                reference.name,
                command.unwrap_or_default()
            ));
            Ok(LastRun::Job(reference))
        }
        (_, Some((run, file))) => {
            let command = run.command_line();
            let ago = age(run.created_ms);
            print_message(format!(
                "the last run with output was {}, {ago} ago: {command}",
                run.name
            ));
            Ok(LastRun::File(file))
        }
        _ => Err(Failure::refused(
            ErrorCode::NOT_FOUND,
            format!("there is no job in the namespace {}", global.namespace),
        )),
    }
}

fn jobs_request(global: &Global) -> api::ListRequest {
    let kind = "jobs".to_owned();
    let namespace = global.namespace.clone();
    api::ListRequest { kind, namespace, ..api::ListRequest::default() }
}

/// Returns all runs, newest first.
fn all_runs(global: &Global, jobs: &[api::Object]) -> Result<Vec<StoredRun>, Failure> {
    let mut runs = RunHistory::all(global, &global.namespace)?;
    for job in jobs {
        runs.extend(Record::of(job)?.map(|run| StoredRun { run, log: None }));
    }
    runs.sort_by_key(|stored| std::cmp::Reverse(stored.run.created_ms));
    Ok(runs)
}

fn table(runs: &[StoredRun], format: Format) -> TextTable {
    let is_wide = format == Format::Wide;
    let mut header = vec!["RUN", "RESULT", "DURATION", "AGE", "COMMAND"];
    if is_wide {
        header.extend(["DIRECTORY", "DETAIL"]);
    }
    let row = |StoredRun { run, .. }: &StoredRun| {
        let mut command = run.command_line();
        if !is_wide && command.chars().count() > MAX_COMMAND_WIDTH {
            command = command.chars().take(MAX_COMMAND_WIDTH - 3).chain("...".chars()).collect();
        }
        let duration = run.duration().map_or("-".to_owned(), format_duration);
        let mut row =
            vec![run.name.clone(), run.phase.clone(), duration, age(run.created_ms), command];
        if is_wide {
            let detail = run.detail.lines().next().unwrap_or_default();
            row.extend([run.directory.clone(), detail.to_owned()]);
        }
        row
    };
    TextTable { header, rows: runs.iter().map(row).collect() }
}

/// Formats a duration, with tenths of a second if it is short.
fn format_duration(span: Duration) -> String {
    if span < Duration::from_secs(10) {
        format!("{:.1}s", span.as_secs_f64())
    } else {
        elapsed(span)
    }
}

fn to_json(stored: &StoredRun) -> Result<Value, Failure> {
    let mut value = serde_json::to_value(&stored.run).map_err(std::io::Error::other)?;
    let duration = stored.run.duration().and_then(|span| u64::try_from(span.as_millis()).ok());
    value["durationMs"] = duration.into();
    // Null for a job that still exists, whose output `muster logs` shows.
    value["output"] = stored.log.as_ref().map(|file| file.to_string_lossy()).into();
    Ok(value)
}
