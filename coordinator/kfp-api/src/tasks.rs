//! The tasks of a run, as `run_details` has them.

use muster_controllers::RunProgress;
use muster_kinds::rfc3339;
use muster_model::{ObjectKey, Uid};
use muster_pipelines::{Attempt, StepId, TaskProgress, TaskState};
use muster_state::State;
use serde_json::{Map, Value, json};

use super::experiments::put;

/// One entry for each task, with those within loops and conditions.
pub(super) fn details(
    state: &State,
    key: &ObjectKey,
    run: &str,
    progress: &RunProgress,
) -> Vec<Value> {
    let tasks = &progress.progress.tasks;
    let id = |path: &str| StepId::new(run, path, Attempt::default()).0;
    let parent = |path: &str| path.rsplit_once('/').map(|(parent, _)| id(parent));
    tasks
        .iter()
        .map(|task| {
            let children = tasks.iter().filter(|one| is_child(&task.path, &one.path));
            let children: Vec<Value> = children
                .map(|one| json!({"task_id": id(&one.path), "pod_name": one.name}))
                .collect();
            let mut shown = json!({
                "run_id": run,
                "task_id": id(&task.path),
                "display_name": task.name,
                "state": word(task.state),
            });
            if let Some(parent) = parent(&task.path) {
                shown["parent_task_id"] = parent.into();
            }
            if !children.is_empty() {
                shown["child_tasks"] = children.into();
            }
            if let Some(why) = &task.error {
                shown["error"] = json!({"code": 2, "message": why});
            }
            for (name, artifacts) in
                [("inputs", &task.inputs["artifacts"]), ("outputs", &json!(task.outputs.artifacts))]
            {
                let ids = ids(artifacts);
                if !ids.is_empty() {
                    shown[name] = ids.into();
                }
            }
            if let Some(times) = times(state, task) {
                for (name, time) in times {
                    put(&mut shown, name, &time);
                }
            }
            put(&mut shown, "execution_id", task.step.as_ref().map_or("", |step| &step.0));
            if shown["create_time"].is_null() {
                let created = state.tables().objects.get(key).map(|run| rfc3339(run.created));
                put(&mut shown, "create_time", &created.unwrap_or_default());
            }
            shown
        })
        .collect()
}

fn is_child(parent: &str, path: &str) -> bool {
    let rest = path.strip_prefix(parent);
    let rest = rest.and_then(|rest| rest.strip_prefix('/').or_else(|| rest.strip_prefix('.')));
    rest.is_some_and(|rest| !rest.contains('/'))
}

/// Upstream's word: it has none for results from earlier runs.
fn word(state: TaskState) -> &'static str {
    match state {
        TaskState::Pending => "PENDING",
        TaskState::Running => "RUNNING",
        TaskState::Succeeded => "SUCCEEDED",
        TaskState::Cached | TaskState::Skipped => "SKIPPED",
        TaskState::Failed => "FAILED",
        TaskState::Canceled => "CANCELED",
    }
}

fn ids(artifacts: &Value) -> Map<String, Value> {
    let all = artifacts.as_object().into_iter().flatten();
    let all = all.map(|(name, list)| {
        let ids: Vec<&Value> =
            list.as_array().into_iter().flatten().map(|one| &one["id"]).collect();
        (name.clone(), json!({"artifact_ids": ids}))
    });
    all.collect()
}

/// When the job of a step was made, began and ended.
fn times(state: &State, task: &TaskProgress) -> Option<[(&'static str, String); 3]> {
    if task.state == TaskState::Cached {
        return None;
    }
    let id = state.job_by_uid(&Uid(task.step.as_ref()?.0.clone()))?;
    let (job, status) = (state.job(id)?, state.status(id)?);
    let time = |at: Option<muster_model::Timestamp>| at.map(rfc3339).unwrap_or_default();
    Some([
        ("create_time", rfc3339(job.created)),
        ("start_time", time(status.started)),
        ("end_time", time(status.completed)),
    ])
}
