//! `muster describe pipelinerun` and `muster pipeline compare`

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use muster_client::{Client, api};
use muster_kinds::pipelines::{RunSpec, RunStatus};
use muster_kinds::{ResourceStatus, timestamp};
use muster_model::ObjectMeta;
use muster_pipelines::Pipeline;
use muster_runs::comparison::{Comparison, Section};
use serde::{Deserialize as _, Serialize};
use serde_json::{Value, json};

use super::args::ComparePipelineRuns;
use super::artifacts::lineage_of;
use super::fetch::{fetch_run, progress};
use super::graph;
use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::json::decode;
use crate::output::secrets::hide_in_parameter;
use crate::output::{
    TextTable, elapsed, line, print_field, print_message, print_table, print_value, printable,
};

/// How much of a value a table shows without `-o wide`.
const MAX_VALUE_CHARS: usize = 40;

type Values = BTreeMap<String, Value>;

/// What went into a run and what came out.
#[derive(Serialize)]
struct Summary {
    run: String,
    pipeline: String,
    state: String,
    created: String,
    seconds: u64,
    /// With their defaults.
    parameters: Values,
    outputs: Values,
    metrics: Values,
    /// The inputs of steps that differ between the compared runs.
    inputs: Values,
    /// The last values of the curves of steps.
    curves: Values,
}

impl Summary {
    fn new(object: &Value, progress: &api::PipelineRunProgress) -> Result<Self, Failure> {
        let spec = RunSpec::deserialize(&object["spec"]).map_err(crate::json::invalid)?;
        let status = RunStatus::of(object)?;
        let created = object.creation_timestamp().unwrap_or_default().to_owned();
        let given = spec.expanded_parameters(object.uid(), timestamp(&created).unwrap_or_default());
        let pipeline = Pipeline::read(&spec.pipeline_spec).ok();
        let parameters = pipeline.as_ref().and_then(|found| found.parameters(&given).ok());
        let mut parameters: Values = parameters.unwrap_or_default();
        for (name, value) in &mut parameters {
            hide_in_parameter(name, value);
        }
        let outputs: Value = decode(&progress.outputs)?;
        let lineage = lineage_of(progress)?;
        let metrics = lineage.metrics().into_iter().map(|(name, value)| (name, value.clone()));
        Ok(Self {
            run: object.name().to_owned(),
            pipeline: (pipeline.as_ref())
                .map_or_else(String::new, |pipeline| pipeline.spec().pipeline_info.name.clone()),
            state: progress.state.clone(),
            created,
            seconds: status.running_seconds(jiff::Timestamp::now().as_second().unsigned_abs()),
            parameters,
            outputs: Values::deserialize(&outputs["parameters"]).unwrap_or_default(),
            metrics: metrics.collect(),
            inputs: Values::new(),
            curves: Values::new(),
        })
    }

    fn duration(&self) -> String {
        elapsed(Duration::from_secs(self.seconds))
    }

    fn sections(&self) -> [(&'static str, &Values); 5] {
        [
            ("Parameters", &self.parameters),
            ("Inputs", &self.inputs),
            ("Outputs", &self.outputs),
            ("Metrics", &self.metrics),
            ("Curves", &self.curves),
        ]
    }
}

/// Formats a value for one line, with at most `limit` characters of it.
fn cell(value: &Value, limit: usize) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let text = printable(&text);
    match text.char_indices().nth(limit) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Prints rows as a table without a header.
fn print_aligned(rows: Vec<Vec<String>>) {
    print_table(&TextTable { header: Vec::new(), rows }, &mut vec![0]);
}

/// Prints the part of `muster describe` that is particular to a pipeline run.
pub(crate) async fn describe(
    client: &Client,
    global: &Global,
    object: &Value,
) -> Result<(), Failure> {
    let name = object.name();
    let progress = progress(client, global, name).await?;
    let summary = Summary::new(object, &progress)?;
    print_field("Pipeline:", &summary.pipeline);
    print_field("Created:", &summary.created);
    print_field("State:", &format!("{}, {}", summary.state, summary.duration()));
    progress.error.lines().for_each(|text| print_field("", text));
    progress.warnings.iter().for_each(|text| print_field("Warning:", &printable(text)));
    print_field("Root:", object["status"]["pipelineRoot"].as_str().unwrap_or("-"));
    for (title, values) in summary.sections().into_iter().filter(|(_, values)| !values.is_empty()) {
        line(format!("\n{title}:"));
        let row = |(name, value): (&String, &Value)| {
            vec![format!("  {name}"), cell(value, 3 * MAX_VALUE_CHARS)]
        };
        print_aligned(values.iter().map(row).collect());
    }
    line("\nTasks:");
    graph::lines(name, &progress, usize::MAX).iter().skip(1).for_each(line);
    Ok(())
}

pub(crate) async fn compare(
    global: &Global,
    args: &ComparePipelineRuns,
) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let mut runs = Vec::new();
    for run in &args.runs {
        let object = fetch_run(&client, global, run).await?;
        runs.push(Summary::new(&object, &progress(&client, global, run).await?)?);
    }
    add_steps(&client, global, &mut runs).await?;
    match args.output.output {
        Format::Table => print_aligned(comparison(&runs, MAX_VALUE_CHARS)),
        Format::Wide => print_aligned(comparison(&runs, usize::MAX)),
        Format::Name => runs.iter().for_each(|run| line(format!("pipelinerun/{}", run.run))),
        format => print_value(&json!({"kind": "List", "items": runs}), format)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Adds the inputs and the curves of steps from the coordinator's comparison.
async fn add_steps(client: &Client, global: &Global, runs: &mut [Summary]) -> Result<(), Failure> {
    let names = runs.iter().map(|run| api::RunName {
        kind: "PipelineRun".into(),
        namespace: global.namespace.clone(),
        name: run.run.clone(),
    });
    let request = api::CompareRunsRequest { runs: names.collect(), ..Default::default() };
    let compared: Comparison = decode(&client.compare_runs(request).await?.json)?;

    for row in compared.different.into_iter().chain(compared.equal) {
        for (run, value) in runs.iter_mut().zip(row.values) {
            let values = match row.section {
                Section::Inputs => &mut run.inputs,
                Section::Curves => &mut run.curves,
                _ => continue,
            };
            values.extend(value.map(|value| (row.name.clone(), value.into())));
        }
    }
    compared.notes.iter().for_each(print_message);
    Ok(())
}

/// Returns a table with a column for each run. A star marks the values that differ.
fn comparison(runs: &[Summary], limit: usize) -> Vec<Vec<String>> {
    let row = |label: String, value: &dyn Fn(&Summary) -> String| -> Vec<String> {
        [label].into_iter().chain(runs.iter().map(value)).collect()
    };
    let mut rows = vec![
        row("Run".into(), &|run| run.run.clone()),
        row("Pipeline".into(), &|run| run.pipeline.clone()),
        row("State".into(), &|run| run.state.clone()),
        row("Created".into(), &|run| run.created.clone()),
        row("Duration".into(), &Summary::duration),
    ];
    for (index, (title, _)) in runs.first().into_iter().flat_map(Summary::sections).enumerate() {
        let names: BTreeSet<&String> =
            runs.iter().flat_map(|run| run.sections()[index].1.keys()).collect();
        rows.extend((!names.is_empty()).then(|| vec![title.to_owned()]));
        for name in names {
            let value = |run: &Summary| run.sections()[index].1.get(name).cloned();
            let differs = runs.windows(2).any(|pair| value(&pair[0]) != value(&pair[1]));
            let label = format!("{} {name}", if differs { '*' } else { ' ' });
            rows.push(row(label, &|run| {
                value(run).map_or_else(|| "-".to_owned(), |value| cell(&value, limit))
            }));
        }
    }
    rows
}
