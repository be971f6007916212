//! Compares the parameters and results of pipeline runs.

use std::collections::BTreeSet;

use muster_controllers::{RunProgress, run_progress};
use muster_pipelines::TaskState;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::run::{self, display_value, task_label};
use super::subject::{Result, Subject};
use super::view::View;

const MAX_COMPARED_RUNS: usize = 5;
/// Maximum number of values per run.
const MAX_COMPARED_VALUES: usize = 500;
/// Maximum number of artifacts per run whose curves and matrices are drawn.
const MAX_PLOTS: usize = 8;
/// The metadata of `ClassificationMetrics` that is drawn instead of listed.
pub(super) const PLOTTED_METADATA: [&str; 3] =
    ["confusionMatrix", "confidenceMetrics", "evaluationSlices"];

#[derive(Serialize)]
struct Row<'r> {
    name: &'r str,
    /// The value in each run.
    values: Vec<Option<&'r Value>>,
}

/// Compares a run with those that the page names. Returns `None` if it names none.
pub(super) fn compare(
    view: View<'_>,
    subject: &Subject,
    ours: &RunProgress,
) -> Result<Option<Value>> {
    let mut others = Vec::new();
    for id in view.list("with").take(MAX_COMPARED_RUNS - 1) {
        let other = view.by_id("PipelineRun", "run", id)?;
        let progress = run_progress(view.state, &other.key())?.ok_or_else(|| other.missing())?;
        others.push((other, progress));
    }

    if others.is_empty() {
        return Ok(None);
    }

    let others = others.iter().map(|(other, progress)| (other, progress));
    let runs: Vec<(&Subject, &RunProgress)> = [(subject, ours)].into_iter().chain(others).collect();
    let values: Vec<_> = runs.iter().map(|(_, run)| compared_values(run)).collect();
    let mut seen = BTreeSet::new();
    let names = values.iter().flat_map(Map::keys).filter(|name| seen.insert(*name));
    let rows =
        names.map(|name| Row { name, values: values.iter().map(|run| run.get(name)).collect() });
    let (equal, different): (Vec<Row<'_>>, Vec<Row<'_>>) =
        rows.partition(|row| row.values.iter().all(|value| *value == row.values[0]));

    let rows = runs.iter().map(|(run, _)| run::row(view, &run.key(), run.object(view.state).ok()?));
    Ok(Some(json!({
        "runs": rows.collect::<Vec<_>>(),
        "different": different,
        "equal": equal,
        "plots": runs.iter().map(|(_, run)| plots(run)).collect::<Vec<_>>(),
    })))
}

/// Artifact URIs are left out, because they differ between any two runs.
fn compared_values(run: &RunProgress) -> Map<String, Value> {
    let parameters = run::used_parameters(&run.spec).into_iter();
    let mut values: Map<String, Value> =
        parameters.map(|(name, value)| (format!("parameter {name}"), value)).collect();
    for task in run.progress.tasks.iter().filter(|task| task.step.is_some()) {
        let label = task_label(task);
        // A reused result is no difference.
        let state = match task.state {
            TaskState::Cached => TaskState::Succeeded,
            state => state,
        };

        // Several tasks may have one display name.
        let label = if values.contains_key(&label) { task.path.clone() } else { label };
        values.insert(label.clone(), format!("{state:?}").into());
        for (name, value) in &task.outputs.parameters {
            values.insert(format!("{label}: {name}"), display_value(value));
        }

        for (name, artifacts) in &task.outputs.artifacts {
            let metadata = artifacts.iter().take(1).flat_map(|artifact| &artifact.metadata);
            for (key, value) in
                metadata.filter(|(key, _)| !PLOTTED_METADATA.contains(&key.as_str()))
            {
                values.insert(format!("{label}: {name}.{key}"), display_value(value));
            }
        }

        if values.len() >= MAX_COMPARED_VALUES {
            break;
        }
    }

    values.into_iter().take(MAX_COMPARED_VALUES).collect()
}

/// Returns the metadata of a run's artifacts that have a curve or a matrix.
fn plots(run: &RunProgress) -> Map<String, Value> {
    let steps = run.progress.tasks.iter().filter(|task| task.step.is_some());
    let artifacts = steps.flat_map(|task| {
        task.outputs.artifacts.iter().filter_map(move |(name, artifacts)| {
            let metadata = &artifacts.first()?.metadata;
            let is_plotted = PLOTTED_METADATA.iter().any(|key| metadata.contains_key(*key));
            is_plotted.then(|| (format!("{}: {name}", task_label(task)), json!(metadata)))
        })
    });
    artifacts.take(MAX_PLOTS).collect()
}
