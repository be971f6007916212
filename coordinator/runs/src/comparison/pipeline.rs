//! The values by which pipeline runs are compared.

use std::collections::BTreeSet;

use muster_apiserver::Caller;
use muster_apiserver::subject::{Result, Subject, internal};
use muster_folders::Digest;
use muster_model::Uid;
use muster_model::run_record::Code;
use muster_model::secrets::value_without_secrets;
use muster_pipelines::{PipelineSpec, TaskProgress, TaskState};
use muster_state::State;
use serde::Deserialize;
use serde_json::Value;

use super::{Facts, Section};
use crate::access::readable_code;
use crate::pipeline_values::{PLOTTED_METADATA, progress_of, task_label, used_parameters};
use crate::text::hidden;

/// Further steps of a run are left out once it has this many values.
const MAX_COMPARED_VALUES: usize = 2000;
/// How much of the digest of a step's program is shown.
const SHOWN_DIGITS: usize = 12;

pub(super) fn facts(state: &State, caller: &Caller, subject: &Subject) -> Result<Facts> {
    let run = progress_of(state, subject)?;
    let mut facts = Facts::new(subject);
    for (name, value) in used_parameters(&run.spec) {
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
