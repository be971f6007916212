//! Runs of pipelines: where they stand, and what broke.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_controllers::{RunProgress, run_progress};
use muster_kinds::pipeline::{RUNS, RunStatus};
use muster_model::{ObjectKey, Uid};
use muster_pipelines::{Pipeline, TaskProgress, TaskState};
use muster_state::Object;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::subject::{Result, Subject, not_found};
use super::view::{ROWS, View, is_visible, shortened};
use super::{jobs, log};

/// Groups are not opened any more in a graph that has so many steps.
const MOST_STEPS: usize = 5000;
/// Two runs are compared by so many values each.
const MOST_VALUES: usize = 500;

/// A task of the specification. Within a loop it stands for all iterations.
#[derive(Serialize)]
struct Step {
    path: String,
    name: String,
    /// The names of tasks in the same group.
    after: Vec<String>,
}

/// A run without its pipeline, which is large.
#[derive(Default, Deserialize)]
struct Brief {
    spec: BriefSpec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct BriefSpec {
    display_name: String,
    experiment: String,
    retries: u32,
}

fn brief(object: &Object) -> BriefSpec {
    serde_json::from_str::<Brief>(&object.json).unwrap_or_default().spec
}

fn row(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Value> {
    let (spec, status) = (brief(object), RunStatus::read(object.status.as_deref()));
    Some(json!({
        "kind": "PipelineRun",
        "namespace": key.namespace,
        "name": key.name,
        "uid": object.uid,
        "title": shortened(&spec.display_name),
        "created": object.created,
        "phase": status.state_after(spec.retries),
        "detail": gist(&status.error),
        "retries": spec.retries,
        "verbs": Subject::new("PipelineRun", &key.namespace, &key.name).ok()?.verbs(view.caller),
    }))
}

fn newest_first(view: View<'_>) -> Vec<(&ObjectKey, &Object)> {
    let mut all: Vec<_> = view.objects("PipelineRun").collect();
    all.sort_by_key(|(_, object)| Reverse(object.created));
    all
}

/// All runs, or those of what Kubeflow Pipelines calls an experiment.
pub(super) fn list(view: View<'_>) -> Value {
    let (mut all, matches) = (newest_first(view), view.filter());
    if let Some(id) = view.query.get("id") {
        all.retain(|(_, object)| brief(object).experiment == id);
    }
    if !view.text("filter").is_empty() {
        all.retain(|(key, object)| {
            matches(&[&key.name, &key.namespace, &brief(object).display_name])
        });
    }
    json!({"objects": view.rows(&all, |(key, object)| row(view, key, object))})
}

/// A refusal would tell the name of a run, so one that is forbidden is not found.
pub(super) fn by_id(view: View<'_>, id: &str) -> Result<Subject> {
    let key = view.state.object_by_uid(&Uid(id.to_owned())).filter(|key| key.resource == RUNS);
    let subject = key.and_then(|key| Subject::new("PipelineRun", &key.namespace, &key.name).ok());
    let subject = subject.filter(|subject| subject.require(view.caller, "get").is_ok());
    subject
        .ok_or_else(|| not_found(format!("The run {id} was deleted, or is none that you may see.")))
}

pub(super) fn page(view: View<'_>, subject: &Subject) -> Result {
    let (key, object) = (subject.key(), subject.object(view.state)?);
    let run = run_progress(view.state, &key).ok_or_else(|| subject.missing())?;
    let graph = graph(&Pipeline::read(&run.spec.pipeline_spec).map_err(|_| subject.missing())?);
    let mut by_step: BTreeMap<String, Vec<&TaskProgress>> = BTreeMap::new();
    for task in &run.progress.tasks {
        by_step.entry(folded(&task.path)).or_default().push(task);
    }
    let tasks_of = |path: &str| by_step.get(path).map_or(&[][..], Vec::as_slice);
    let counts = graph.iter().map(|step| {
        let mut counts: BTreeMap<TaskState, usize> = BTreeMap::new();
        tasks_of(&step.path).iter().for_each(|task| *counts.entry(task.state).or_default() += 1);
        counts
    });
    // Groups fail with their steps.
    let failed = run
        .progress
        .tasks
        .iter()
        .filter(|task| task.state == TaskState::Failed)
        .min_by_key(|task| task.step.is_none());
    let chosen = view.query.get("step").map(str::to_owned).or_else(|| Some(folded(&failed?.path)));
    let mut tasks = tasks_of(chosen.as_deref().unwrap_or_default()).to_vec();
    tasks.sort_by_key(|task| task.state != TaskState::Failed);
    let others = newest_first(view).into_iter().filter(|(other, _)| **other != key).take(ROWS);
    Ok(json!({
        "run": row(view, &key, object),
        "parameters": values(&json!({"parameters": run.spec.parameters})),
        "counts": counts.collect::<Vec<_>>(),
        "graph": graph,
        "failedAt": failed.map(|task| shortened(&task.name)),
        "step": chosen,
        "tasks": view.rows(&tasks, |task| Some(task_row(view, task))),
        "others": others.map(|(key, object)| json!({"name": key.name, "uid": object.uid})).collect::<Vec<_>>(),
        "comparison": view.query.get("with").map(|id| comparison(view, &run, id)).transpose()?,
    }))
}

/// All tasks, also those of groups that have not begun.
fn graph(pipeline: &Pipeline) -> Vec<Step> {
    let (mut steps, mut groups) = (Vec::new(), vec![(String::new(), pipeline.root())]);
    while steps.len() < MOST_STEPS
        && let Some((prefix, group)) = groups.pop()
    {
        for (name, task) in group.dag.iter().flat_map(|dag| &dag.tasks) {
            let path = format!("{prefix}{name}");
            let component = pipeline.spec().components.get(&task.component_ref.name);
            groups.extend(component.map(|component| (format!("{path}/"), component)));
            let name = if task.task_info.name.is_empty() { name } else { &task.task_info.name };
            steps.push(Step { path, name: shortened(name), after: task.dependent_tasks.clone() });
        }
    }
    steps
}

/// `loop.3/train` is an iteration of `loop/train`.
fn folded(path: &str) -> String {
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
    let job = id.and_then(|id| view.state.job(id)).filter(|job| is_visible(view.caller, job));
    json!({
        "path": task.path,
        "phase": task.state,
        "detail": task.error.as_deref().map(gist),
        "job": job.and_then(|job| jobs::row(view, job.id)),
        "log": job.and_then(|job| log::of_interest(view, job)),
        "inputs": values(&task.inputs),
        "outputs": values(&json!(task.outputs)),
    })
}

/// Parameters, where artifacts are, and what is known of them, such as metrics: each as a short text.
fn values(of: &Value) -> Map<String, Value> {
    fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
        object.as_object().into_iter().flatten()
    }
    let mut all: Vec<_> =
        fields(&of["parameters"]).map(|(name, value)| (name.clone(), value)).collect();
    for (name, list) in fields(&of["artifacts"]) {
        for (index, artifact) in list.as_array().into_iter().flatten().enumerate() {
            let name = if index == 0 { name.clone() } else { format!("{name}[{index}]") };
            all.push((name.clone(), &artifact["uri"]));
            all.extend(
                fields(&artifact["metadata"]).map(|(key, value)| (format!("{name}.{key}"), value)),
            );
        }
    }
    let text =
        |value: &Value| value.as_str().map_or_else(|| shortened(&value.to_string()), shortened);
    all.into_iter().take(ROWS).map(|(name, value)| (name, text(value).into())).collect()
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
        // The places of artifacts differ in any two runs.
        let is_place =
            |value: &Value| task.outputs.artifacts.values().flatten().any(|one| *value == one.uri);
        let outputs =
            values(&json!(task.outputs)).into_iter().filter(move |(_, value)| !is_place(value));
        let outputs = outputs.map(|(name, value)| (format!("{}: {name}", task.path), value));
        [(task.path.clone(), format!("{:?}", task.state).into())].into_iter().chain(outputs)
    });
    parameters.chain(steps).take(MOST_VALUES).collect()
}

/// How a step has ended, and the last line that it wrote. The rest is in its log.
fn gist(error: &str) -> String {
    let mut lines = error.trim().lines();
    let ends = lines.next().into_iter().chain(lines.next_back());
    shortened(&ends.collect::<Vec<_>>().join(" "))
}
