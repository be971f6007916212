//! Dependencies of jobs on experiments and pipeline runs.

use muster_model::{Dependency, DependencyState, JobName, Namespace, ObjectKey, StatusConditions};
use serde_json::Value;

use super::{known_states, refresh};
use crate::draft::Draft;
use crate::record::Object;

/// Returns the key of the object that a dependency refers to, unless it refers to a job.
pub(super) fn key_of(namespace: &Namespace, dependency: &Dependency) -> Option<ObjectKey> {
    Some(ObjectKey {
        resource: dependency.object_resource()?.to_owned(),
        namespace: namespace.to_string(),
        name: dependency.name.to_string(),
    })
}

/// Returns the state of a dependency on an object. `known` is its state so far.
pub(super) fn state_of(object: Option<&Object>, known: DependencyState) -> DependencyState {
    let Some(object) = object else {
        return if known == DependencyState::Unfinished { DependencyState::Deleted } else { known };
    };
    match object.phase.as_str() {
        // The phases of runs.
        "SUCCEEDED" => DependencyState::Succeeded,
        "FAILED" | "CANCELED" => DependencyState::Failed,
        // The phase of an experiment, whose conditions tell how it has ended.
        "Completed" => outcome_of_experiment(object.status.as_deref().unwrap_or_default()),
        _ => DependencyState::Unfinished,
    }
}

/// Returns the outcome that a status records. If it records none, the dependents keep waiting,
/// because a guess could start the wrong ones.
fn outcome_of_experiment(status: &str) -> DependencyState {
    let Ok(status) = serde_json::from_str::<Value>(status) else {
        return DependencyState::Unfinished;
    };
    let conditions = StatusConditions::of_status(&status);
    if conditions.holds("Succeeded") {
        DependencyState::Succeeded
    } else if conditions.holds("Failed") {
        DependencyState::Failed
    } else {
        DependencyState::Unfinished
    }
}

/// Tells the jobs that depend on an object that it has changed or is gone.
pub(crate) fn notify_dependents(draft: &mut Draft<'_>, key: &ObjectKey) {
    let (Ok(namespace), Ok(name)) =
        (Namespace::new(key.namespace.as_str()), JobName::new(key.name.as_str()))
    else {
        return;
    };
    let stored = draft.base.indexes().dependents.get(&(namespace, name));
    let jobs: Vec<_> = stored.into_iter().flatten().copied().chain(draft.changed_jobs()).collect();

    for id in jobs {
        let Some(job) = draft.job(id) else { continue };
        let dependencies = &job.gang.scheduling.dependencies;
        let refers_to_it =
            |dependency| key_of(&job.key.namespace, dependency).as_ref() == Some(key);
        if dependencies.iter().any(refers_to_it) {
            let known = known_states(dependencies, draft.expect_status(id));
            refresh(draft, id, &known);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_experiment_has_failed_only_if_its_status_says_so() {
        let status = |kind: &str, holds: &str| {
            serde_json::json!({"conditions": [{"type": kind, "status": holds}]}).to_string()
        };
        for (status, expected) in [
            (status("Succeeded", "True"), DependencyState::Succeeded),
            (status("Failed", "True"), DependencyState::Failed),
            (status("Succeeded", "False"), DependencyState::Unfinished),
            ("{\"conditions\": [".to_owned(), DependencyState::Unfinished),
            (String::new(), DependencyState::Unfinished),
        ] {
            assert_eq!(outcome_of_experiment(&status), expected, "{status}");
        }
    }
}
