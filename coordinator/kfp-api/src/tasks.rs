//! Renders the tasks of a run for `run_details`.

use muster_controllers::RunProgress;
use muster_kinds::rfc3339;
use muster_model::{ObjectKey, Uid};
use muster_pipelines::{Attempt, StepId, TaskProgress, TaskState};
use muster_state::State;
use serde_json::{Map, Value, json};

use muster_uploads::set_if_not_empty;

/// Returns one entry per task, including the tasks inside loops and conditions.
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
            let children = tasks.iter().filter(|child| is_child(&task.path, &child.path));
            let children: Vec<Value> = children
                .map(|child| json!({"task_id": id(&child.path), "pod_name": child.name}))
                .collect();

            let mut row = json!({
                "run_id": run,
                "task_id": id(&task.path),
                "display_name": task.name,
                "state": state_name(task.state),
            });
            if let Some(parent) = parent(&task.path) {
                row["parent_task_id"] = parent.into();
            }
            if !children.is_empty() {
                row["child_tasks"] = children.into();
            }

            if let Some(message) = &task.error {
                row["error"] = json!({"code": 2, "message": message});
            }
            for (name, artifacts) in
                [("inputs", &task.inputs["artifacts"]), ("outputs", &json!(task.outputs.artifacts))]
            {
                let ids = ids(artifacts);
                if !ids.is_empty() {
                    row[name] = ids.into();
                }
            }

            if let Some(times) = times(state, task) {
                for (name, time) in times {
                    set_if_not_empty(&mut row, name, &time);
                }
            }

            set_if_not_empty(
                &mut row,
                "execution_id",
                task.step.as_ref().map_or("", |step| &step.0),
            );

            if row["create_time"].is_null() {
                let created = state.tables().objects.get(key).map(|run| rfc3339(run.created));
                set_if_not_empty(&mut row, "create_time", &created.unwrap_or_default());
            }

            row
        })
        .collect()
}

fn is_child(parent: &str, path: &str) -> bool {
    let rest = path.strip_prefix(parent);
    let rest = rest.and_then(|rest| rest.strip_prefix('/').or_else(|| rest.strip_prefix('.')));
    rest.is_some_and(|rest| !rest.contains('/'))
}

/// Returns the upstream name of a state. Upstream has none for cached results.
fn state_name(state: TaskState) -> &'static str {
    if state == TaskState::Cached { TaskState::Skipped.as_str() } else { state.as_str() }
}

fn ids(artifacts: &Value) -> Map<String, Value> {
    let entries = artifacts.as_object().into_iter().flatten();
    let entries = entries.map(|(name, list)| {
        let ids: Vec<&Value> =
            list.as_array().into_iter().flatten().map(|artifact| &artifact["id"]).collect();
        (name.clone(), json!({"artifact_ids": ids}))
    });
    entries.collect()
}

/// Returns when the job of a step was created, started and completed.
fn times(state: &State, task: &TaskProgress) -> Option<[(&'static str, String); 3]> {
    if task.state == TaskState::Cached {
        return None;
    }
    let id = state.job_by_uid(&Uid(task.step.as_ref()?.0.clone()))?;
    let job = state.job(id)?;
    let status = state.status(id)?;
    let time = |at: Option<muster_model::Timestamp>| at.map(rfc3339).unwrap_or_default();
    Some([
        ("create_time", rfc3339(job.created)),
        ("start_time", time(status.started)),
        ("end_time", time(status.completed)),
    ])
}
