//! The controller of namespaces. Deleting a namespace deletes everything in it.

use muster_kinds::{Condition, ConditionStatus, NamespaceCondition, NamespaceStatus};
use muster_model::{Namespace, Severity};
use muster_state::{Notice, Owned, State, Step};
use serde_json::json;

use crate::controller::{Controller, Outcome, Reconciled, View};

/// The maximum number of deletions in one step, so that it fits into a log entry.
const MAX_DELETIONS_PER_STEP: usize = 500;
/// The maximum number of objects with finalizers that the status names.
const MAX_NAMED_OBJECTS: usize = 5;

/// The controller of namespaces.
#[derive(Debug)]
pub struct Namespaces;

impl Controller for Namespaces {
    fn resource(&self) -> &'static str {
        "namespaces"
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let Ok(name) = Namespace::new(view.key.name.as_str()) else {
            return Ok(Outcome::default());
        };
        if view.object.deleting.is_none() {
            return Ok(Outcome::default());
        }
        let contents = || view.state.in_namespace(&name);
        let release = contents().next().is_none();
        let delete =
            contents().filter(|item| !is_deleting(view.state, item)).take(MAX_DELETIONS_PER_STEP);
        let delete: Vec<Owned> = delete.collect();
        let step = if release || !delete.is_empty() {
            Step { delete, release, ..Step::default() }
        } else {
            report_finalizers(view, contents().filter_map(|item| name_if_held(view.state, &item)))
        };
        Ok(Outcome { step, ..Outcome::default() })
    }
}

/// Reports the objects that finalizers hold, with one event each time that set changes.
fn report_finalizers(view: &View<'_>, held: impl Iterator<Item = String>) -> Step {
    let named: Vec<String> = held.take(MAX_NAMED_OBJECTS).collect();
    if named.is_empty() {
        return Step { status: view.object.status.clone(), ..Step::default() };
    }
    let message = format!("finalizers hold {}", named.join(", "));
    let condition = Condition {
        reason: "SomeFinalizersRemain".into(),
        message: message.clone(),
        ..Condition::new(NamespaceCondition::NamespaceFinalizersRemaining, ConditionStatus::True)
    };
    let status = NamespaceStatus { conditions: vec![condition], phase: None };
    let status = Some(json!(status).to_string());

    let reason = "FinalizersRemaining".into();
    let notice = Notice { severity: Severity::Warning, reason, message };
    let events = if status == view.object.status { Vec::new() } else { vec![notice] };
    Step { status, events, ..Step::default() }
}

/// Returns the kind and name of a job or object, if a finalizer holds it.
fn name_if_held(state: &State, item: &Owned) -> Option<String> {
    match item {
        Owned::Job(id) => state
            .job(*id)
            .filter(|job| job.held)
            .map(|job| format!("{} {}", job.key.kind, job.key.name)),
        Owned::Object(key) => {
            let object = state.tables().objects.get(key).filter(|object| object.held);
            object.map(|_| format!("{}/{}", key.resource, key.name))
        }
    }
}

/// Returns whether a job or object is being deleted or is already gone.
pub(crate) fn is_deleting(state: &State, item: &Owned) -> bool {
    match item {
        Owned::Job(job) => state.job(*job).is_none_or(|job| job.deleting.is_some()),
        Owned::Object(key) => {
            state.tables().objects.get(key).is_none_or(|object| object.deleting.is_some())
        }
    }
}
