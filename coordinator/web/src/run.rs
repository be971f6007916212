//! The list of pipeline runs and the page of a run.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_apiserver::Reader;
use muster_controllers::{RunProgress, run_progress};
use muster_kinds::pipeline::{RUNS, RunStatus};
use muster_model::{ObjectKey, Uid};
use muster_pipelines::{Pipeline, TaskProgress, TaskState};
use muster_state::Object;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::subject::{Result, Subject, not_found};
use super::view::{PAGE_ROWS, View, truncate_text};
use super::{jobs, log};

/// Groups are no longer expanded once the graph has this many steps.
const MAX_GRAPH_STEPS: usize = 5000;
/// Maximum number of values per run in a comparison.
const MAX_COMPARED_VALUES: usize = 500;

/// A task in the pipeline spec. Inside a loop it represents all iterations.
#[derive(Serialize)]
struct Step {
    path: String,
    name: String,
    /// The names of the tasks in the same group that it depends on.
    after: Vec<String>,
}

/// The manifest of a run without its pipeline, which is large.
#[derive(Default, Deserialize)]
struct BriefManifest {
    spec: BriefSpec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct BriefSpec {
    display_name: String,
    experiment: String,
    retries: u32,
}

fn brief_spec(object: &Object) -> BriefSpec {
    serde_json::from_str::<BriefManifest>(&object.json).unwrap_or_default().spec
}

fn row(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Value> {
    let (spec, status) = (brief_spec(object), RunStatus::read(object.status.as_deref()));
    Some(json!({
        "kind": "PipelineRun",
        "namespace": key.namespace,
        "name": key.name,
        "uid": object.uid,
        "title": truncate_text(&spec.display_name),
        "created": object.created,
        "phase": status.state_after(spec.retries),
        "detail": summarize_error(&status.error),
        "retries": spec.retries,
        "verbs": Subject::new("PipelineRun", &key.namespace, &key.name).ok()?.verbs(view.caller),
    }))
}

fn newest_first(view: View<'_>) -> Vec<(&ObjectKey, &Object)> {
    let mut runs: Vec<_> = view.objects("PipelineRun").collect();
    runs.sort_by_key(|(_, object)| Reverse(object.created));
    runs
}

/// Lists all runs, or the runs of one Kubeflow Pipelines experiment.
pub(super) fn list(view: View<'_>) -> Value {
    let (mut runs, matches) = (newest_first(view), view.filter());
    if let Some(id) = view.query.get("id") {
        runs.retain(|(_, object)| brief_spec(object).experiment == id);
    }
    if !view.text("filter").is_empty() {
        runs.retain(|(key, object)| {
            matches(&[&key.name, &key.namespace, &brief_spec(object).display_name])
        });
    }
    json!({"objects": view.rows(&runs, |(key, object)| row(view, key, object))})
}

/// Finds a run by id. A forbidden run is reported as not found, because a `Forbidden` error would
/// reveal its name.
pub(super) fn by_id(view: View<'_>, id: &str) -> Result<Subject> {
    let key = view.state.object_by_uid(&Uid(id.to_owned())).filter(|key| key.resource == RUNS);
    let subject = key.and_then(|key| Subject::new("PipelineRun", &key.namespace, &key.name).ok());
    let subject = subject.filter(|subject| subject.require(view.caller, "get").is_ok());
    subject.ok_or_else(|| not_found(format!("The run {id} was deleted, or you may not see it.")))
}

pub(super) fn page(view: View<'_>, subject: &Subject) -> Result {
    let (key, object) = (subject.key(), subject.object(view.state)?);
    let run = run_progress(view.state, &key).ok_or_else(|| subject.missing())?;
    let graph = graph(&Pipeline::read(&run.spec.pipeline_spec).map_err(|_| subject.missing())?);
    let mut by_step: BTreeMap<String, Vec<&TaskProgress>> = BTreeMap::new();
    for task in &run.progress.tasks {
        by_step.entry(without_iterations(&task.path)).or_default().push(task);
    }
    let tasks_of = |path: &str| by_step.get(path).map_or(&[][..], Vec::as_slice);
    let counts = graph.iter().map(|step| {
        let mut counts: BTreeMap<TaskState, usize> = BTreeMap::new();
        tasks_of(&step.path).iter().for_each(|task| *counts.entry(task.state).or_default() += 1);
        counts
    });
    // A group fails when one of its steps does, so prefer the step.
    let failed = run
        .progress
        .tasks
        .iter()
        .filter(|task| task.state == TaskState::Failed)
        .min_by_key(|task| task.step.is_none());
    let selected = view
        .query
        .get("step")
        .map(str::to_owned)
        .or_else(|| Some(without_iterations(&failed?.path)));
    let mut tasks = tasks_of(selected.as_deref().unwrap_or_default()).to_vec();
    tasks.sort_by_key(|task| task.state != TaskState::Failed);
    let others = newest_first(view).into_iter().filter(|(other, _)| **other != key).take(PAGE_ROWS);
    Ok(json!({
        "run": row(view, &key, object),
        "parameters": values(&json!({"parameters": run.spec.parameters})),
        "counts": counts.collect::<Vec<_>>(),
        "graph": graph,
        "failedAt": failed.map(|task| truncate_text(&task.name)),
        "step": selected,
        "tasks": view.rows(&tasks, |task| Some(task_row(view, task))),
        "others": others.map(|(key, object)| json!({"name": key.name, "uid": object.uid})).collect::<Vec<_>>(),
        "comparison": view.query.get("with").map(|id| comparison(view, &run, id)).transpose()?,
    }))
}

/// Returns all tasks of a pipeline, including those in groups that have not started.
fn graph(pipeline: &Pipeline) -> Vec<Step> {
    let (mut steps, mut groups) = (Vec::new(), vec![(String::new(), pipeline.root())]);
    while steps.len() < MAX_GRAPH_STEPS
        && let Some((prefix, group)) = groups.pop()
    {
        for (name, task) in group.dag.iter().flat_map(|dag| &dag.tasks) {
            let path = format!("{prefix}{name}");
            let component = pipeline.spec().components.get(&task.component_ref.name);
            groups.extend(component.map(|component| (format!("{path}/"), component)));
            let name = if task.task_info.name.is_empty() { name } else { &task.task_info.name };
            steps.push(Step {
                path,
                name: truncate_text(name),
                after: task.dependent_tasks.clone(),
            });
        }
    }
    steps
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

fn task_row(view: View<'_>, task: &TaskProgress) -> Value {
    let id = task.step.as_ref().and_then(|step| view.state.job_by_uid(&Uid(step.0.clone())));
    let job = id
        .and_then(|id| view.state.job(id))
        .filter(|job| Reader::Caller(view.caller).may_list(job));
    json!({
        "path": task.path,
        "phase": task.state,
        "detail": task.error.as_deref().map(summarize_error),
        "job": job.and_then(|job| jobs::row(view, job.id)),
        "log": job.and_then(|job| log::most_relevant(view, job)),
        "inputs": values(&task.inputs),
        "outputs": values(&json!(task.outputs)),
    })
}

/// Flattens parameters, artifact URIs and artifact metadata, such as metrics, into short strings.
fn values(data: &Value) -> Map<String, Value> {
    fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
        object.as_object().into_iter().flatten()
    }
    let mut entries: Vec<_> =
        fields(&data["parameters"]).map(|(name, value)| (name.clone(), value)).collect();
    for (name, list) in fields(&data["artifacts"]) {
        for (index, artifact) in list.as_array().into_iter().flatten().enumerate() {
            let name = if index == 0 { name.clone() } else { format!("{name}[{index}]") };
            entries.push((name.clone(), &artifact["uri"]));
            entries.extend(
                fields(&artifact["metadata"]).map(|(key, value)| (format!("{name}.{key}"), value)),
            );
        }
    }
    let text = |value: &Value| {
        value.as_str().map_or_else(|| truncate_text(&value.to_string()), truncate_text)
    };
    entries.into_iter().take(PAGE_ROWS).map(|(name, value)| (name, text(value).into())).collect()
}

fn comparison(view: View<'_>, ours: &RunProgress, id: &str) -> Result {
    let other = by_id(view, id)?;
    let theirs = run_progress(view.state, &other.key()).ok_or_else(|| other.missing())?;
    let (ours, theirs) = (compared_values(ours), compared_values(&theirs));
    let mut seen = BTreeSet::new();
    let names = ours.keys().chain(theirs.keys()).filter(|name| seen.insert(*name));
    let rows =
        names.map(|name| json!({"name": name, "ours": ours.get(name), "theirs": theirs.get(name)}));
    Ok(json!({"other": other.reference(), "rows": rows.collect::<Vec<_>>()}))
}

fn compared_values(run: &RunProgress) -> Map<String, Value> {
    let parameters = values(&json!({"parameters": run.spec.parameters}));
    let parameters =
        parameters.into_iter().map(|(name, value)| (format!("parameter {name}"), value));
    let steps = run.progress.tasks.iter().filter(|task| task.step.is_some()).flat_map(|task| {
        // Skip artifact URIs, which differ between any two runs.
        let is_artifact_uri = |value: &Value| {
            task.outputs.artifacts.values().flatten().any(|artifact| *value == artifact.uri)
        };
        let outputs = values(&json!(task.outputs))
            .into_iter()
            .filter(move |(_, value)| !is_artifact_uri(value));
        let outputs = outputs.map(|(name, value)| (format!("{}: {name}", task.path), value));
        [(task.path.clone(), format!("{:?}", task.state).into())].into_iter().chain(outputs)
    });
    parameters.chain(steps).take(MAX_COMPARED_VALUES).collect()
}

/// Shortens a step's error to its first and last lines: how it ended, and its last output. The rest
/// is in its log.
fn summarize_error(error: &str) -> String {
    let mut lines = error.trim().lines();
    let ends = lines.next().into_iter().chain(lines.next_back());
    truncate_text(&ends.collect::<Vec<_>>().join(" "))
}
