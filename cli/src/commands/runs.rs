//! The runs of `muster run -- PROGRAM`: those whose jobs exist, and earlier ones from the data directory.

use std::path::PathBuf;
use std::time::Duration;

use muster_client::{Client, api};
use muster_model::ErrorCode;
use serde_json::{Value, json};

use super::run::{Earlier, Kept, Record};
use crate::args::{Format, Global};
use crate::exit::Failure;
use crate::output::{
    Rows, TableOptions, age, elapsed, line, print_list, print_rows, print_value, say,
};

/// What `muster get` calls them.
pub(super) const TYPE: &str = "runs";
/// How many of them stand below the jobs.
const LAST: usize = 10;
/// How much of a command a table shows.
const COMMAND: usize = 60;

/// `muster get runs`
pub(super) async fn print(client: &Client, global: &Global, format: Format) -> Result<(), Failure> {
    let jobs = jobs(client, global).await?;
    let runs = all(global, &jobs)?;
    match format {
        Format::Table | Format::Wide if runs.is_empty() => say("nothing found"),
        Format::Table | Format::Wide => print_rows(&table(&runs, format)),
        Format::Name => runs.iter().for_each(|one| line(format!("run/{}", one.run.name))),
        Format::Json | Format::Yaml => {
            let items = runs.iter().map(to_json).collect::<Result<Vec<_>, _>>()?;
            print_value(&json!({"kind": "List", "items": items}), format)?;
        }
    }
    Ok(())
}

/// Prints jobs, and the last runs below them.
pub(super) fn print_below(
    global: &Global,
    jobs: &[api::Object],
    options: TableOptions,
) -> Result<(), Failure> {
    let mut runs = all(global, jobs)?;
    runs.truncate(LAST);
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

/// What `muster logs` without a name shows.
pub(super) enum Last {
    Job(api::Ref),
    /// The output of a run whose job is gone.
    File(PathBuf),
}

/// The last run: of a program, or of a manifest. Says which one it is.
pub(super) async fn last(client: &Client, global: &Global) -> Result<Last, Failure> {
    let mut jobs = jobs(client, global).await?;
    // What an experiment or a schedule has created is no run of the user.
    let is_owned = |job: &api::Object| {
        let job: Value = serde_json::from_slice(&job.json).unwrap_or_default();
        job["metadata"]["ownerReferences"].is_array()
    };
    jobs.retain(|job| !is_owned(job));
    let created = |job: &api::Object| job.summary.as_ref().map_or(0, |summary| summary.created_ms);
    let newest = jobs.iter().max_by_key(|job| created(job));
    let kept = Earlier::all(global, &global.namespace)?.into_iter();
    let kept = kept.filter_map(|kept| Some((kept.run, kept.log?)));
    let kept = kept.max_by_key(|(run, _)| run.created_ms);
    match (newest, kept) {
        (Some(job), kept) if kept.as_ref().is_none_or(|(run, _)| run.created_ms < created(job)) => {
            let reference = job.r#ref.clone().unwrap_or_default();
            let command = Record::of(job).map(|run| format!(": {}", run.command_line()));
            say(format!("the last run is {}{}", reference.name, command.unwrap_or_default()));
            Ok(Last::Job(reference))
        }
        (_, Some((run, file))) => {
            let command = run.command_line();
            let ago = age(run.created_ms);
            say(format!("the last run with output was {}, {ago} ago: {command}", run.name));
            Ok(Last::File(file))
        }
        _ => Err(Failure::refused(
            ErrorCode::NOT_FOUND,
            format!("there is no job in the namespace {}", global.namespace),
        )),
    }
}

async fn jobs(client: &Client, global: &Global) -> Result<Vec<api::Object>, Failure> {
    let (kind, namespace) = ("jobs".to_owned(), global.namespace.clone());
    let request = api::ListRequest { kind, namespace, ..api::ListRequest::default() };
    Ok(client.list(request).await?.items)
}

/// All runs, the newest first.
fn all(global: &Global, jobs: &[api::Object]) -> Result<Vec<Kept>, Failure> {
    let mut all = Earlier::all(global, &global.namespace)?;
    all.extend(jobs.iter().filter_map(Record::of).map(|run| Kept { run, log: None }));
    all.sort_by_key(|one| std::cmp::Reverse(one.run.created_ms));
    Ok(all)
}

fn table(runs: &[Kept], format: Format) -> Rows {
    let is_wide = format == Format::Wide;
    let mut header = vec!["RUN", "RESULT", "DURATION", "AGE", "COMMAND"];
    if is_wide {
        header.extend(["DIRECTORY", "DETAIL"]);
    }
    let row = |Kept { run, .. }: &Kept| {
        let mut command = run.command_line();
        if !is_wide && command.chars().count() > COMMAND {
            command = command.chars().take(COMMAND - 3).chain("...".chars()).collect();
        }
        let duration = run.duration().map_or("-".to_owned(), took);
        let mut row =
            vec![run.name.clone(), run.phase.clone(), duration, age(run.created_ms), command];
        if is_wide {
            let detail = run.detail.lines().next().unwrap_or_default();
            row.extend([run.directory.clone(), detail.to_owned()]);
        }
        row
    };
    Rows { header, rows: runs.iter().map(row).collect() }
}

/// A short run has a fraction.
fn took(span: Duration) -> String {
    if span < Duration::from_secs(10) {
        format!("{:.1}s", span.as_secs_f64())
    } else {
        elapsed(span)
    }
}

fn to_json(kept: &Kept) -> Result<Value, Failure> {
    let mut value = serde_json::to_value(&kept.run).map_err(std::io::Error::other)?;
    let duration = kept.run.duration().and_then(|span| u64::try_from(span.as_millis()).ok());
    value["durationMs"] = duration.into();
    // `muster logs` has that of a job that still exists.
    value["output"] = kept.log.as_ref().map(|file| file.to_string_lossy()).into();
    Ok(value)
}
