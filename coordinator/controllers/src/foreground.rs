//! Foreground deletion (`kubectl delete --cascade=foreground`): an owner is deleted after its
//! dependents.
//!
//! The API server puts a finalizer on the owner. Its dependents are deleted first, and the
//! finalizer is removed when none of them blocks the owner any more.

use muster_model::{MetaField, ObjectMeta};
use muster_state::{Apply, Body, Owned, PutObject, State, UpdateJob};
use serde_json::Value;

use crate::namespaces::is_deleting;
use crate::orphans::manifest_text;

/// The name of the finalizer in Kubernetes.
const FINALIZER: &str = "foregroundDeletion";
/// The maximum number of dependents that one command deletes.
const MAX_DELETIONS_PER_COMMAND: usize = 500;

/// The next action for an owner that waits for its dependents.
pub(crate) enum Action {
    /// Delete these dependents.
    DeleteDependents(Vec<Owned>),
    /// Submit this command, which removes the finalizer.
    RemoveFinalizer(Box<Body>),
}

/// Returns the next action for an owner, if there is one now.
pub(crate) fn next_action(state: &State, owner: &Owned) -> Option<Action> {
    let manifest = manifest_text(state, owner)?;
    if !is_deleting(state, owner) || !manifest.contains(FINALIZER) {
        return None;
    }

    let mut object: Value = serde_json::from_str(manifest).ok()?;
    let finalizers = object.meta_mut(MetaField::Finalizers).as_array_mut()?;
    let before = finalizers.len();
    finalizers.retain(|name| name != FINALIZER);
    if finalizers.len() == before {
        return None;
    }

    let is_held = !finalizers.is_empty();
    let uid = match owner {
        Owned::Job(job) => state.job(*job)?.uid.clone(),
        Owned::Object(key) => state.tables().objects.get(key)?.uid.clone(),
    };
    let blocks = |dependent: &Owned| {
        // An unreadable dependent may block its owner.
        let object = manifest_text(state, dependent).map(serde_json::from_str::<Value>);
        object.is_some_and(|object| {
            let Ok(object) = object else { return true };
            object.owners().any(|owner| owner.uid == uid.0 && owner.blocks_deletion)
        })
    };

    let mut dependents = state.owned(&uid).peekable();
    if dependents.peek().is_some() {
        let to_delete: Vec<Owned> = dependents
            .by_ref()
            .filter(|dependent| !is_deleting(state, dependent))
            .take(MAX_DELETIONS_PER_COMMAND)
            .collect();
        if !to_delete.is_empty() {
            return Some(Action::DeleteDependents(to_delete));
        }
        if state.owned(&uid).any(|dependent| blocks(&dependent)) {
            return None;
        }
    }

    let body = match owner {
        Owned::Job(id) => {
            let job = state.job(*id)?;
            Body::Apply(vec![Apply::Update(Box::new(UpdateJob {
                key: job.key.clone(),
                based_on: state.tables_of(*id).jobs.version(id)?,
                manifest: object.to_string(),
                managed: None,
                gang: job.gang.clone(),
                spec_changed: false,
                reopens: false,
                held: is_held,
                owner: None,
            }))])
        }
        Owned::Object(key) => {
            let old = state.tables().objects.get(key)?;
            Body::PutObject(PutObject {
                key: key.clone(),
                based_on: Some(state.tables().objects.version(key)?),
                uid: old.uid.clone(),
                json: object.to_string(),
                held: is_held,
                quota: old.quota.clone(),
                owner: None,
            })
        }
    };

    Some(Action::RemoveFinalizer(Box::new(body)))
}
