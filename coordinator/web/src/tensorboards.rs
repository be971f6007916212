//! The list of TensorBoards, and the page of one.

use muster_kinds::notebooks::NotebookPhase;
use muster_kinds::tensorboards::{LogsPath, TENSORBOARDS, TensorboardStatus};
use muster_model::ObjectKey;
use muster_state::Object;
use serde_json::{Value, json};

use super::subject::{Result, Subject, is_allowed};
use super::view::{
    View, parse_object, row_with_manifest, row_with_status, status_of, truncate_text,
};
use super::{jobs, log, notebook};

pub(super) const KIND: &str = "Tensorboard";

pub(super) fn row(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Value> {
    let render = |board: &Value, status: TensorboardStatus| {
        let phase = if object.status.is_some() { status.phase } else { NotebookPhase::Starting };
        Some(json!({
            "kind": KIND,
            "namespace": key.namespace,
            "name": key.name,
            "uid": object.uid,
            "user": object.owner,
            "created": object.created,
            "phase": phase,
            "detail": status.message.lines().next().map(truncate_text),
            "logs": board["spec"]["logspath"].as_str().map(truncate_text),
            "path": status.path,
            "job": notebook::pod(view, object).and_then(|job| jobs::row(view, job.id)),
            "verbs": Subject::of_object(key)?.verbs(view.caller),
        }))
    };
    row_with_manifest(key, object, |board| row_with_status(key, object, |it| render(board, it)))
}

pub(super) fn list(view: View<'_>) -> Value {
    view.list_objects(KIND, |key, object| row(view, key, object))
}

pub(super) fn page(view: View<'_>, subject: &Subject) -> Result {
    let object = subject.object(view.state)?;
    status_of::<TensorboardStatus>(&subject.key(), object)?;
    Ok(json!({
        "tensorboard": row(view, &subject.key(), object),
        "log": notebook::pod(view, object).and_then(|job| log::most_relevant(view, job)),
        "events": view.events(subject, object),
    }))
}

/// Returns a link to a TensorBoard that shows the files of a job.
pub(super) fn of_job(view: View<'_>, job: &Subject) -> Option<Value> {
    if !is_allowed(view.caller, "list", KIND, Some(&job.namespace)) {
        return None;
    }
    for (key, object) in view.state.objects_in(TENSORBOARDS, job.namespace.as_str()) {
        let Ok(board) = parse_object(key, object) else { continue };
        let logs = board["spec"]["logspath"].as_str().map(LogsPath::parse);
        if matches!(logs, Some(Ok(LogsPath::Job { name, .. })) if name == job.name) {
            return Some(Subject::of_object(key)?.reference());
        }
    }
    None
}
