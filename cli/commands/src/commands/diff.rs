//! `muster diff`

use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use muster_client::{Client, api};
use muster_model::run_record::RunRecord;
use muster_runs::comparison::{Comparison, FileChange, Row};
use serde_json::json;

use crate::args::{Format, Global, Output};
use crate::cluster::{objects, recording};
use crate::connect::connect;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::{TextTable, counted, line, print_message, print_table, print_value, printable};
use crate::resolve::{Family, Intent, resolve};
use crate::target::{Target, get_request};

/// Longer values get a line each.
const MAX_CELL_CHARS: usize = 48;

/// `muster diff`
#[derive(Debug, Args)]
pub(crate) struct Diff {
    /// A job, an earlier run such as train@1, or a pipeline run.
    #[arg(value_name = "RUN")]
    pub(super) first: String,
    /// The run to compare it with. By default, its code is compared with the working folder.
    #[arg(value_name = "OTHER")]
    pub(super) second: Option<String>,
    #[command(flatten)]
    pub(super) output: Output,
}

pub(super) async fn run(global: &Global, args: &Diff) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let first = find(&client, global, &args.first).await?;
    let comparison = match &args.second {
        Some(second) => {
            let runs = vec![first, find(&client, global, second).await?];
            compare(&client, runs, String::new()).await?
        }
        None => {
            let record = decode(&client.run_record(first.clone()).await?.json)?;
            compare_with_folder(&client, global, first, &record, &std::env::current_dir()?).await?
        }
    };

    print(&comparison, args.output.output)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn print(comparison: &Comparison, format: Format) -> Result<(), Failure> {
    let files = comparison.code.iter().flat_map(|changes| &changes.files);
    match format {
        Format::Json | Format::Yaml => return print_value(&json!(comparison), format),
        Format::Name => {
            for file in files {
                line(printable(&file.path));
            }
        }
        Format::Table | Format::Wide => {
            print_values(comparison, format == Format::Wide);
            for file in files {
                print_file(file);
            }
            match comparison.code.iter().find(|changes| changes.files.is_empty()) {
                Some(changes) if changes.uncertain => {
                    line("\nNo difference in the code is recorded, but it may have differed.");
                }
                Some(_) => line("\nThe recorded code is the same."),
                None => {}
            }
        }
    }
    for note in &comparison.notes {
        print_message(printable(note));
    }
    Ok(())
}

async fn compare(
    client: &Client,
    runs: Vec<api::RunName>,
    folder: String,
) -> Result<Comparison, Failure> {
    let reply =
        client.compare_runs(api::CompareRunsRequest { runs, with_code: true, folder }).await;
    decode(&reply?.json)
}

pub(super) async fn compare_with_folder(
    client: &Client,
    global: &Global,
    run: api::RunName,
    record: &RunRecord,
    directory: &Path,
) -> Result<Comparison, Failure> {
    let sources = recording::send_sources(client, global, directory, record).await?;
    let mut comparison = compare(client, vec![run], sources.code).await?;

    // A folder that was sent has files that a record leaves out. They would look removed.
    for changes in &mut comparison.code {
        let count = changes.files.len();
        changes.files.retain(|file| {
            !sources.left_out.iter().any(|it| Path::new(&file.path).starts_with(it))
        });
        if changes.files.len() < count {
            let files = counted(count - changes.files.len(), "file");
            comparison.notes.push(format!("not compared: {files} that a record would leave out"));
        }
    }
    Ok(comparison)
}

pub(super) async fn find(
    client: &Client,
    global: &Global,
    text: &str,
) -> Result<api::RunName, Failure> {
    let families = [Family::Job, Family::Run];
    let target = resolve(client, global, Target::parse(text), Intent::Use, &families).await?;
    if !target.kind.is_empty() && !families.iter().any(|family| family.includes(&target)) {
        return Err(Failure::usage(format!("{text} is neither a job nor a pipeline run")));
    }
    let object = client.get(get_request(&target.kind, &global.namespace, &target.name)).await?;
    let kind = objects::parse(&object)?["kind"].as_str().unwrap_or_default().to_owned();
    Ok(api::RunName { kind, namespace: global.namespace.clone(), name: target.name })
}

fn print_values(comparison: &Comparison, shows_equal: bool) {
    let mut all: Vec<&Row> = comparison.different.iter().collect();
    if shows_equal {
        all.extend(&comparison.equal);
        all.sort_by_key(|row| row.section);
    }
    if all.is_empty() {
        return line("No recorded value differs.");
    }

    let names = || comparison.runs.iter().map(|run| run.name.clone());
    let cell = |value: &Option<String>| value.as_deref().map_or("-".to_owned(), printable);
    let (long, short): (Vec<&Row>, Vec<&Row>) = all.into_iter().partition(|row| {
        row.values.iter().flatten().any(|value| value.chars().count() > MAX_CELL_CHARS)
    });
    for row in long {
        line(format!("{:?}: {}", row.section, printable(&row.name)));
        for (name, value) in names().zip(&row.values) {
            line(format!("  {name}: {}", cell(value)));
        }
        line("");
    }

    let mut rows = vec![["Run".to_owned()].into_iter().chain(names()).collect()];
    for section in short.chunk_by(|left, right| left.section == right.section) {
        rows.push(vec![format!("{:?}", section[0].section)]);
        for row in section {
            let label = format!("  {}", printable(&row.name));
            rows.push([label].into_iter().chain(row.values.iter().map(cell)).collect());
        }
    }
    if !short.is_empty() {
        print_table(&TextTable { header: Vec::new(), rows }, &mut vec![0]);
    }
}

fn print_file(FileChange { path, change, diff, reason, .. }: &FileChange) {
    line("");
    if let Some(reason) = reason {
        line(format!("{} was {change} ({reason})", printable(path)));
    }
    for text in diff.iter().flat_map(|diff| diff.lines()) {
        // Another user's file must not control the terminal.
        line(text.replace(|c: char| c.is_control() && c != '\t', " "));
    }
}
