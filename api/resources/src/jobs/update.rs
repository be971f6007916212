//! Decides which fields of a job may change after its creation.
//!
//! Labels and annotations may change, and so may the policies that a running gang can follow:
//! suspend, deadline, time to live, backoff limit, clean-pod policy, queue, priority, gates, the
//! Workers of an elastic job, and the parallelism of an array. Everything else describes the
//! running gang and is immutable; upstream accepts such changes but mostly ignores them. While a
//! job is suspended its pods may change too, so that a queue such as Kueue can decide where they
//! run. An update that resumes a stopped job may change its whole spec.

#[cfg(test)]
mod tests;

use muster_model::annotations::{FOLDER, LAUNCHER, RESUME, TORCHRUN_ENV};
use muster_model::{FieldError, FieldPath, ObjectMeta, Problem, StatusConditions};
use serde_json::{Value, json};

use crate::jobs::kind::Kind;
use crate::jobs::pytorch::{WORKERS, scales};

/// The ends of the paths of scheduling fields that are mutable in every kind.
const SCHEDULING: [&str; 4] = [
    ".priorityClassName",
    ".schedulingGates",
    ".schedulingPolicy.priorityClass",
    ".schedulingPolicy.queue",
];

/// Objects for which empty and absent are equivalent.
const OPTIONAL: [&str; 2] = ["spec.runPolicy", "spec.runPolicy.schedulingPolicy"];

/// The path of [`FOLDER`]. It may change while a job is suspended, so that the job resumes with
/// updated files.
const FOLDER_PATH: &str = "metadata.annotations[muster.dev/folder]";

/// It may change while an array runs. Only the API server knows whether a stored Job is one.
const PARALLELISM: &str = "spec.parallelism";

const LAUNCHER_PATH: &str = "metadata.annotations[muster.dev/launcher]";

/// Whether the stored job is suspended.
fn is_suspended(stored: &Value, kind: &dyn Kind) -> bool {
    let path = kind.kind_info().suspend_path;
    path.and_then(|path| stored.pointer(path)).is_some_and(|value| *value == true)
}

/// Whether two versions of a job have the same spec, apart from the field that suspends it.
pub(crate) fn has_same_spec(stored: &Value, new: &Value, kind: &dyn Kind) -> bool {
    let without_suspend = |manifest: &Value| {
        let mut manifest = manifest.clone();
        if let Some((parent, name)) =
            kind.kind_info().suspend_path.and_then(|path| path.rsplit_once('/'))
            && let Some(Value::Object(fields)) = manifest.pointer_mut(parent)
            && fields.get(name).is_some_and(Value::is_boolean)
        {
            fields.remove(name);
        }
        if let Some(Value::Object(spec)) = manifest.get_mut("spec") {
            spec.retain(|name, value| name != "runPolicy" || *value != json!({}));
        }
        manifest.get_mut("spec").map(Value::take)
    };
    without_suspend(stored) == without_suspend(new)
}

/// Whether an allowed update leaves the job's gang unchanged.
pub(crate) fn keeps_gang(stored: &Value, new: &Value, kind: &dyn Kind) -> bool {
    differences(stored, new, &mutable(stored, kind)).is_empty()
}

fn mutable(stored: &Value, kind: &dyn Kind) -> Vec<&'static str> {
    kind.kind_info().mutable.iter().copied().chain(scales(stored).then_some(WORKERS)).collect()
}

/// Whether an update gives [`RESUME`] a new value. A job with an owner cannot be resumed, because
/// its owner has already acted on its result.
pub(crate) fn resumes(stored: &Value, new: &Value, kind: &dyn Kind) -> bool {
    let path = ["metadata", "annotations", RESUME];
    value_at(new, &path).is_some_and(|value| Some(value) != value_at(stored, &path))
        && kind.kind_info().suspend_path.is_some()
        && stored.owner().is_none()
}

/// Whether an update may change the whole spec, because it resumes a job that has ended or is
/// suspended.
pub(crate) fn replaces_spec(stored: &Value, status: &Value, new: &Value, kind: &dyn Kind) -> bool {
    resumes(stored, new, kind) && (has_ended(status) || is_suspended(stored, kind))
}

/// Whether a job with this status has succeeded or failed.
fn has_ended(status: &Value) -> bool {
    let conditions = StatusConditions::of_status(status);
    ["Succeeded", "Complete", "Completed", "Failed"].iter().any(|kind| conditions.holds(kind))
}

/// Returns an error for each immutable field that differs from the stored job.
pub(crate) fn immutable(
    stored: &Value,
    status: &Value,
    new: &Value,
    kind: &dyn Kind,
) -> Vec<FieldError> {
    let more = kind.kind_info().mutable_suspended;
    if replaces_spec(stored, status, new, kind) {
        return differences(stored, new, &["spec", FOLDER_PATH, LAUNCHER_PATH]);
    }
    if is_suspended(stored, kind) {
        let mutable = [kind.kind_info().mutable, more, &[FOLDER_PATH]].concat();
        return differences(stored, new, &mutable);
    }

    let mut mutable = mutable(stored, kind);
    if more.contains(&PARALLELISM) && !has_ended(status) {
        mutable.push(PARALLELISM);
    }
    let mut errors = differences(stored, new, &mutable);
    for error in &mut errors {
        let path = error.path.as_str();
        let advice = if has_ended(status) && kind.kind_info().suspend_path.is_some() {
            "the job has ended; replace it with `kubectl replace --force` or `muster run`, or \
             continue it from its checkpoints with `muster run --resume`"
        } else if path == WORKERS {
            "can change only while the job is suspended, or within the range of an elasticPolicy"
        } else if path == FOLDER_PATH || more.iter().any(|more| path.starts_with(more)) {
            "can change only while the job is suspended"
        } else {
            continue;
        };
        *error = FieldError::new(error.path.clone(), Problem::Forbidden, advice);
    }

    errors
}

fn differences(stored: &Value, new: &Value, mutable: &[&str]) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for names in [
        &["apiVersion"][..],
        &["kind"],
        &["metadata", "namespace"],
        &["metadata", "name"],
        &["metadata", "annotations", LAUNCHER],
        &["metadata", "annotations", TORCHRUN_ENV],
        &["metadata", "annotations", FOLDER],
        &["spec"],
    ] {
        let path = names.iter().fold(FieldPath::root(), |path, name| path.field(name));
        let old = value_at(stored, names);
        let new = value_at(new, names);
        compare(old, new, &path, mutable, &mut errors);
    }
    errors
}

fn value_at<'v>(manifest: &'v Value, names: &[&str]) -> Option<&'v Value> {
    names.iter().try_fold(manifest, |value, name| value.get(name))
}

/// Adds an error for each immutable field in which two values differ.
fn compare(
    old: Option<&Value>,
    new: Option<&Value>,
    path: &FieldPath,
    mutable: &[&str],
    errors: &mut Vec<FieldError>,
) {
    let empty = Value::Object(serde_json::Map::new());
    let implied = OPTIONAL.contains(&path.as_str()).then_some(&empty);
    let old = old.filter(|value| !value.is_null()).or(implied);
    let new = new.filter(|value| !value.is_null()).or(implied);
    let is_scheduling = SCHEDULING.iter().any(|end| path.as_str().ends_with(end));
    if old == new || is_scheduling || mutable.contains(&path.as_str()) {
        return;
    }

    match (old, new) {
        (Some(Value::Object(old)), Some(Value::Object(new))) => {
            let added = new.keys().filter(|key| !old.contains_key(*key));
            for key in old.keys().chain(added) {
                compare(old.get(key), new.get(key), &path.field(key), mutable, errors);
            }
        }
        (Some(Value::Array(old)), Some(Value::Array(new))) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                compare(Some(old), Some(new), &path.index(index), mutable, errors);
            }
        }
        _ => errors.push(FieldError::new(path.clone(), Problem::Immutable, "")),
    }
}
