//! The values by which pipeline runs are compared.

use std::collections::BTreeSet;

use muster_apiserver::Caller;
use muster_controllers::{RunProgress, run_progress};
use muster_folders::Digest;
use muster_model::Uid;
use muster_model::run_record::Code;
use muster_model::secrets::value_without_secrets;
use muster_pipelines::{PipelineSpec, TaskProgress, TaskState};
use muster_state::State;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{Facts, MAX_COMPARED_RUNS, Section, compare, hidden, internal, readable_code};
use crate::run::{self, task_label};
use crate::subject::{Result, Subject};
use crate::view::View;

/// Further steps of a run are left out once it has this many values.
const MAX_COMPARED_VALUES: usize = 2000;
/// How much of the digest of a step's program is shown.
const SHOWN_DIGITS: usize = 12;
/// Maximum number of artifacts per run whose curves and matrices are drawn.
const MAX_PLOTS: usize = 8;
/// The metadata of `ClassificationMetrics` that is drawn instead of listed.
pub(crate) const PLOTTED_METADATA: [&str; 3] =
    ["confusionMatrix", "confidenceMetrics", "evaluationSlices"];

/// Compares a run with those that its page names. Returns `None` if it names none.
pub(crate) fn side_by_side(view: View<'_>, subject: &Subject) -> Result<Option<Value>> {
    let ids = view.list("with").take(MAX_COMPARED_RUNS - 1);
    let others = ids.map(|id| view.by_id("PipelineRun", "run", id)).collect::<Result<Vec<_>>>()?;
    if others.is_empty() {
        return Ok(None);
    }

    let mut names = Vec::new();
    let mut rows = Vec::new();
    let mut drawn = Vec::new();
    for run in [subject].into_iter().chain(&others) {
        names.push(Facts::new(run).run);
        rows.push(run::row(view, &run.key(), run.object(view.state)?));
        drawn.push(plots(&progress(view.state, run)?));
    }
    let mut comparison = json!(compare(view.state, view.caller, &names, None)?);
    comparison["runs"] = json!(rows);
    comparison["plots"] = json!(drawn);
    Ok(Some(comparison))
}

fn progress(state: &State, subject: &Subject) -> Result<RunProgress> {
    run_progress(state, &subject.key())?.ok_or_else(|| subject.missing())
}

pub(super) fn facts(state: &State, caller: &Caller, subject: &Subject) -> Result<Facts> {
    let run = progress(state, subject)?;
    let mut facts = Facts::new(subject);
    for (name, value) in run::used_parameters(&run.spec) {
        facts.add(Section::Parameters, format!("parameter {name}"), text(&value));
    }

    add_programs(&mut facts, PipelineSpec::deserialize(&run.spec.pipeline_spec).map_err(internal)?);

    let mut labels = BTreeSet::new();
    for task in &run.progress.tasks {
        let Some(step) = &task.step else { continue };
        // Several tasks may have one display name.
        let label = task_label(task);
        let label = if labels.insert(label.clone()) { label } else { task.path.clone() };
        add_task(&mut facts, task, &label);

        if let Some(job) = state.job_by_uid(&Uid(step.0.clone())).and_then(|id| state.job(id)) {
            facts.add_curves(state, job.id, &format!("{label}: last "));
            let code = readable_code(state, caller, job);
            // A reused step may have had an earlier folder.
            let is_better = facts.code.is_none() || task.state != TaskState::Cached;
            if code != Code::NotRecorded && is_better {
                facts.code = Some(code);
            }
        }
        if facts.values.len() > MAX_COMPARED_VALUES {
            facts.values.truncate(MAX_COMPARED_VALUES);
            facts.notes.push(format!("only the first {MAX_COMPARED_VALUES} values are compared"));
            break;
        }
    }
    Ok(facts)
}

/// The source of a Python component is in its command, and not among the run's files.
fn add_programs(facts: &mut Facts, spec: PipelineSpec) {
    for (label, executor) in spec.deployment_spec.executors {
        let Some(container) = executor.container else { continue };
        // The SDK names an executor after its component.
        let label = label.strip_prefix("exec-").unwrap_or(&label);
        let digest = Digest::of([container.command, container.args].concat().join("\0").as_bytes());
        facts.add(Section::Code, format!("{label}: program"), &digest.digits()[..SHOWN_DIGITS]);
        facts.add(Section::Environment, format!("{label}: image"), container.image);
    }
}

/// Artifact URIs are left out, because they differ between any two runs.
fn add_task(facts: &mut Facts, task: &TaskProgress, label: &str) {
    for (name, value) in task.inputs["parameters"].as_object().into_iter().flatten() {
        let value = value_without_secrets(name, &text(value), hidden);
        facts.add(Section::Inputs, format!("{label}: input {name}"), value);
    }

    // A reused result is no difference.
    let state = match task.state {
        TaskState::Cached => TaskState::Succeeded,
        state => state,
    };
    facts.add(Section::Results, label, format!("{state:?}"));
    for (name, value) in &task.outputs.parameters {
        facts.add(Section::Results, format!("{label}: {name}"), text(value));
    }
    for (name, artifacts) in &task.outputs.artifacts {
        let metadata = artifacts.iter().take(1).flat_map(|artifact| &artifact.metadata);
        for (key, value) in metadata.filter(|(key, _)| !PLOTTED_METADATA.contains(&key.as_str())) {
            facts.add(Section::Results, format!("{label}: {name}.{key}"), text(value));
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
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
