//! The list of pipeline runs and the page of a run.

use std::collections::BTreeMap;

use muster_apiserver::Reader;
use muster_controllers::{RunProgress, run_progress};
use muster_kinds::pipelines::{RunSpec, RunState, RunStatus, VersionReference};
use muster_kinds::timestamp;
use muster_model::{ObjectKey, Uid};
use muster_pipelines::{Artifact, Pipeline, TaskProgress, TaskState};
use muster_run_records::pipeline_values::{
    PLOTTED_METADATA, display_named_value, display_values, parameters_of, task_label,
};
use muster_state::{Job, Object, Owned};
use serde::Deserialize;
use serde_json::{Value, json};

use super::comparison::side_by_side;
use super::lineage::type_name;
use super::subject::{Result, Subject};
use super::task_origins::Origins;
use super::view::{PAGE_ROWS, View, row_with_status, truncate_text};
use super::{artifact, graph, jobs, log, results, training};

/// The spec of a run, pipeline, version or schedule, without the large compiled pipeline.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct BriefSpec {
    pub(super) display_name: String,
    pub(super) description: String,
    pub(super) pipeline_name: String,
    pub(super) pipeline_version: Option<VersionReference>,
    pipeline_spec: Option<BriefPipeline>,
    experiment: String,
    retries: u32,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct BriefPipeline {
    #[serde(alias = "pipeline_info")]
    pipeline_info: Value,
}

impl BriefSpec {
    pub(super) fn of(object: &Object) -> Self {
        // The row of an unreadable object stays in its list, and its page shows the error.
        object.spec(&object.uid).unwrap_or_default()
    }

    /// The name that the compiled pipeline gives itself.
    fn compiled_name(&self) -> &str {
        let name = self.pipeline_spec.as_ref().and_then(|spec| spec.pipeline_info["name"].as_str());
        name.unwrap_or_default()
    }
}

pub(super) fn row(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Value> {
    row_with_status(key, object, |status| render_row(view, key, object, &status))
}

fn render_row(
    view: View<'_>,
    key: &ObjectKey,
    object: &Object,
    status: &RunStatus,
) -> Option<Value> {
    let spec = BriefSpec::of(object);
    let phase = status.state_after(spec.retries);
    Some(json!({
        "kind": "PipelineRun",
        "namespace": key.namespace,
        "name": key.name,
        "uid": object.uid,
        "user": object.owner,
        "title": truncate_text(&spec.display_name),
        "pipeline": truncate_text(spec.compiled_name()),
        "created": object.created,
        "started": timestamp(&status.start_time),
        "ended": if phase.is_final() { timestamp(&status.completion_time) } else { None },
        "phase": phase,
        "detail": summarize_error(&status.error),
        "metrics": status.metrics,
        "retries": spec.retries,
        "verbs": Subject::new("PipelineRun", &key.namespace, &key.name).ok()?.verbs(view.caller),
    }))
}

/// Lists all runs, or the runs of one Kubeflow Pipelines experiment.
pub(super) fn list(view: View<'_>) -> Value {
    let mut runs = view.newest_first("PipelineRun");
    if let Some(id) = view.query.get("id") {
        runs.retain(|(_, object)| BriefSpec::of(object).experiment == id);
    }
    json!({"table": results::runs(view, &runs), "overlay": results::overlay(view)})
}

pub(super) fn page(view: View<'_>, subject: &Subject) -> Result {
    let key = subject.key();
    let object = subject.object(view.state)?;
    let run = run_progress(view.state, &key)?.ok_or_else(|| subject.missing())?;
    let pipeline = Pipeline::read(&run.spec.pipeline_spec).map_err(|_| subject.missing())?;
    let graph = graph::steps(&pipeline);
    let origins = Origins::new(&pipeline, &run.progress.tasks);
    let mut by_step: BTreeMap<String, Vec<&TaskProgress>> = BTreeMap::new();
    for task in &run.progress.tasks {
        by_step.entry(without_iterations(&task.path)).or_default().push(task);
    }

    let tasks_of = |path: &str| by_step.get(path).map_or(&[][..], Vec::as_slice);
    let counts = graph.iter().map(|step| {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for task in tasks_of(&step.path) {
            *counts.entry(displayed_state(view, task)).or_default() += 1;
        }
        counts
    });

    let times = graph.iter().map(|step| match tasks_of(&step.path) {
        [task] => times(view, task),
        _ => Value::Null,
    });

    // A group fails when one of its steps does, so prefer the step.
    let failed = run
        .progress
        .tasks
        .iter()
        .filter(|task| task.state == TaskState::Failed)
        .min_by_key(|task| task.step.is_none());

    let steps = || run.progress.tasks.iter().filter(|task| task.step.is_some());
    // Without a failure, the page opens the last of the steps that have the most to show.
    let reports = |task: &&TaskProgress| outputs(task).filter(Output::is_report).count();
    let has_succeeded = run.status.state == RunState::Succeeded;
    let last_producer = steps()
        .filter(|task| has_succeeded && !task.outputs.artifacts.is_empty())
        .max_by_key(reports);
    let selected = view
        .query
        .get("step")
        .map(str::to_owned)
        .or_else(|| Some(without_iterations(&failed.or(last_producer)?.path)));

    let mut tasks = tasks_of(selected.as_deref().unwrap_or_default()).to_vec();
    tasks.sort_by_key(|task| task.state != TaskState::Failed);
    let shown = tasks.iter().find(|task| task.path == view.text("task")).or(tasks.first());
    let artifacts = steps().flat_map(|task| {
        outputs(task).map(move |output| {
            let mut row = output.row();
            row["step"] = without_iterations(&task.path).into();
            row["task"] = task.path.clone().into();
            row["label"] = task_label(task).into();
            row
        })
    });

    let others = view.newest_first("PipelineRun").into_iter().filter(|(other, _)| **other != key);
    let others =
        others.take(PAGE_ROWS).map(|(key, object)| json!({"name": key.name, "uid": object.uid}));
    let task_rows = view.rows(&tasks, |task| Some(task_row(view, &origins, task)));
    Ok(json!({
        "run": row(view, &key, object),
        "warnings": run.warnings(view.state),
        "queued": queued_steps(view, &run),
        "uploaded": uploaded_pipeline(view, &run.spec),
        "schedule": view.owner(Owned::Object(key.clone())).map(|owner| owner.reference()),
        "parameters": parameters_of(&pipeline, &run.spec.parameters),
        "results": display_values(&run.progress.outputs.parameters),
        "counts": counts.collect::<Vec<_>>(),
        "times": times.collect::<Vec<_>>(),
        "graph": graph,
        "failedAt": failed.map(|task| truncate_text(&task.name)),
        "failure": failed.and_then(|task| task.error.as_deref()).map(summarize_error),
        "step": selected,
        "tasks": task_rows,
        "task": shown.map(|task| task_details(view, subject, &run, &origins, task)),
        "artifacts": artifacts.take(PAGE_ROWS).collect::<Vec<_>>(),
        "others": others.collect::<Vec<_>>(),
        "comparison": side_by_side(view, subject)?,
    }))
}

/// Returns the first steps whose jobs wait in the queue.
fn queued_steps(view: View<'_>, run: &RunProgress) -> Vec<Value> {
    const MAX_SHOWN: usize = 3;

    let queued = run.progress.tasks.iter().filter_map(|task| {
        let job = job_of(view, task).filter(|job| Reader::Caller(view.caller).may_list(job))?;
        if !is_queued(view, task) {
            return None;
        }
        // A job has no reason until the scheduler has looked at it.
        view.leader.waits.get(job.id)?;
        Some(json!({"label": task_label(task), "job": jobs::row(view, job.id)?}))
    });
    queued.take(MAX_SHOWN).collect()
}

/// Returns the uploaded pipeline that a run or schedule refers to, if the user may see it.
pub(super) fn uploaded_pipeline(view: View<'_>, spec: &RunSpec) -> Option<Value> {
    let key = view.find("Pipeline", &spec.pipeline_version.as_ref()?.pipeline_id)?;
    let mut pipeline = Subject::of_object(key)?.reference();
    let object = view.state.tables().objects.get(key)?;
    pipeline["title"] = truncate_text(&BriefSpec::of(object).display_name).into();
    Some(pipeline)
}

/// Removes iteration indexes from a task path: `loop.3/train` becomes `loop/train`.
fn without_iterations(path: &str) -> String {
    let mut parts: Vec<&str> = path.split('/').collect();
    for part in parts.iter_mut().rev().skip(1) {
        if let Some((name, _)) =
            part.rsplit_once('.').filter(|(_, index)| index.parse::<u32>().is_ok())
        {
            *part = name;
        }
    }
    parts.join("/")
}

fn job_of<'v>(view: View<'v>, task: &TaskProgress) -> Option<&'v Job> {
    view.state.job(view.state.job_by_uid(&Uid(task.step.as_ref()?.0.clone()))?)
}

fn is_queued(view: View<'_>, task: &TaskProgress) -> bool {
    task.state == TaskState::Running
        && job_of(view, task).is_some_and(|job| view.state.is_queued(job.id))
}

fn displayed_state(view: View<'_>, task: &TaskProgress) -> &'static str {
    if is_queued(view, task) { "QUEUED" } else { task.state.as_str() }
}

/// Returns when a task's job started and ended. A reused result has taken no time in this run.
fn times(view: View<'_>, task: &TaskProgress) -> Value {
    let has_run = task.state != TaskState::Cached && !is_queued(view, task);
    let job = if has_run { job_of(view, task) } else { None };
    let status = job.and_then(|job| view.state.status(job.id));
    status
        .map_or(Value::Null, |status| json!({"started": status.started, "ended": status.completed}))
}

fn task_row(view: View<'_>, origins: &Origins<'_>, task: &TaskProgress) -> Value {
    let items = origins.items(&task.path);
    json!({
        "path": task.path,
        "label": task_label(task),
        "items": items.iter().map(display_value).collect::<Vec<_>>(),
        "phase": displayed_state(view, task),
        "detail": task.error.as_deref().map(summarize_error),
        "times": times(view, task),
    })
}

fn task_details(
    view: View<'_>,
    subject: &Subject,
    run: &RunProgress,
    origins: &Origins<'_>,
    task: &TaskProgress,
) -> Value {
    let job = job_of(view, task).filter(|job| Reader::Caller(view.caller).may_list(job));
    let may_read = artifact::require_access(view.caller, subject).is_ok();
    let artifacts = outputs(task).take(PAGE_ROWS).map(|output| {
        let mut row = output.row();
        let metadata = output.artifact.metadata.iter();
        let plotted = metadata.filter(|(key, _)| PLOTTED_METADATA.contains(&key.as_str()));
        row["plots"] = plotted.map(|(key, value)| (key.clone(), value.clone())).collect();
        row["hasContent"] = (may_read && artifact::has_content(task, output.artifact)).into();
        row
    });

    let attempts = run.earlier_attempts(view.state, task).into_iter().rev().filter_map(|attempt| {
        let job =
            view.state.job(attempt.job).filter(|job| Reader::Caller(view.caller).may_list(job))?;
        Some(json!({"job": job.key, "detail": attempt.error.as_deref().map(summarize_error)}))
    });

    let mut details = task_row(view, origins, task);
    details["job"] = json!(job.and_then(|job| jobs::row(view, job.id)));
    details["log"] = json!(job.and_then(|job| log::most_relevant(view, job)));
    details["attempts"] = attempts.take(PAGE_ROWS).collect();
    details["inputs"] = input_rows(origins, task).into();
    details["curves"] = json!(job.and_then(|job| training::job_curves(view.state, job)));
    details["outputs"] = display_values(&task.outputs.parameters).into();
    details["artifacts"] = artifacts.collect();
    details
}

/// Lists the inputs of a task, each with its `value` or `uris`, and with its `producer`.
fn input_rows(origins: &Origins<'_>, task: &TaskProgress) -> Vec<Value> {
    let mut rows = Vec::new();
    for group in ["artifacts", "parameters"] {
        for (name, value) in task.inputs[group].as_object().into_iter().flatten().take(PAGE_ROWS) {
            let mut row = json!({
                "name": truncate_text(name.trim_start_matches("pipelinechannel--")),
                "producer": origins.producer(&task.path, name),
            });
            if group == "parameters" {
                row["value"] = display_named_value(name, value);
            } else {
                let list = value.as_array().into_iter().flatten();
                let uris: Vec<&str> = list.filter_map(|input| input["uri"].as_str()).collect();
                row["uris"] = truncate_text(&uris.join(", ")).into();
            }
            rows.push(row);
        }
    }
    rows
}

/// An artifact, with its place among the outputs of its task.
struct Output<'t> {
    name: &'t str,
    index: usize,
    artifact: &'t Artifact,
}

fn outputs(task: &TaskProgress) -> impl Iterator<Item = Output<'_>> {
    task.outputs.artifacts.iter().flat_map(|(name, list)| {
        list.iter().enumerate().map(move |(index, artifact)| Output { name, index, artifact })
    })
}

impl Output<'_> {
    fn is_report(&self) -> bool {
        let name = type_name(self.artifact);
        matches!(name, "HTML" | "Markdown") || name.ends_with("Metrics")
    }

    fn row(&self) -> Value {
        let Artifact { uri, metadata, .. } = self.artifact;
        let listed = metadata.iter().filter(|(key, _)| !PLOTTED_METADATA.contains(&key.as_str()));
        json!({
            "output": self.name,
            "index": self.index,
            "type": truncate_text(type_name(self.artifact)),
            "uri": truncate_text(uri),
            "metadata": display_values(listed),
        })
    }
}

pub(super) fn display_value(value: &Value) -> Value {
    value.as_str().map_or_else(|| truncate_text(&value.to_string()), truncate_text).into()
}

/// Shortens a step's error to its first and last lines: how it ended, and its last output. The rest
/// is in its log.
fn summarize_error(error: &str) -> String {
    let mut lines = error.trim().lines();
    let first = lines.next().unwrap_or_default();
    // The first line already quotes an exception that has ended the program.
    match lines.next_back().map(str::trim).filter(|last| !first.contains(last)) {
        Some(last) => truncate_text(&format!("{first} {last}")),
        None => truncate_text(first),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_of_an_error_is_added_unless_the_first_quotes_it() {
        let quoted = "exit code 1: KeyError: 'a'.\nTraceback\nKeyError: 'a'";
        assert_eq!(summarize_error(quoted), "exit code 1: KeyError: 'a'.");
        assert_eq!(summarize_error("exit code 3.\nloading\ntoo low"), "exit code 3. too low");
    }
}
