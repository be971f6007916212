//! What a controller is.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_model::{ObjectKey, Reason, Timestamp, Uid};
use muster_state::{Object, Possessions, State, Step};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cache::Cache;
use crate::question::{Answer, Question};

/// Looks after the objects of one resource. It remembers nothing: what it needs to know next time stands in the status of the
/// object.
pub trait Controller: Send + Sync {
    /// The resource, as [`ObjectKey::resource`] names it.
    fn resource(&self) -> &'static str;

    /// Says what follows from an object as it is now. Called again after every change of the object and of what it owns,
    /// when an answer has come, and when it wanted to be woken.
    fn reconcile(&self, view: &View<'_>) -> Outcome;
}

/// What a controller may look at.
#[derive(Debug, Clone, Copy)]
pub struct View<'v> {
    /// Everything; a look-up costs little, a walk over all of it does not.
    pub state: &'v State,
    /// The object's name.
    pub key: &'v ObjectKey,
    /// The object.
    pub object: &'v Object,
    /// What it owns; `None`: nothing.
    pub owned: Option<&'v Possessions>,
    /// What was found out for it since the last step.
    pub answers: &'v BTreeMap<Question, Answer>,
    /// Why its last step was refused, if it was: a quota that is full, for instance.
    pub refused: Option<&'v Reason>,
    /// The time.
    pub now: Timestamp,
    /// Data derived from the object. The manager clears it when the manifest changes.
    pub(crate) cache: &'v Cache,
}

impl View<'_> {
    /// Returns the object's `spec`, parsed once for each version of its manifest.
    ///
    /// Returns `None` if it is not a `T`, which admission rules out for the resource's own spec type.
    #[must_use]
    pub fn spec<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.parse_once(|| self.object.spec())
    }

    /// Returns the object's whole manifest, parsed once for each version.
    pub(crate) fn manifest(&self) -> Option<Arc<Manifest>> {
        self.parse_once(|| serde_json::from_str(&self.object.json).ok().map(Manifest))
    }

    fn parse_once<T: Send + Sync + 'static>(
        &self,
        parse: impl FnOnce() -> Option<T>,
    ) -> Option<Arc<T>> {
        self.cache.with(|parsed: &mut Option<Arc<T>>| {
            if parsed.is_none() {
                *parsed = parse().map(Arc::new);
            }
            parsed.clone()
        })
    }

    /// Returns `metadata.ownerReferences` for a dependent of this object, which is of the given kind.
    #[must_use]
    pub fn owner_references(&self, api_version: &str, kind: &str) -> Value {
        json!([owner_reference(api_version, kind, &self.key.name, &self.object.uid)])
    }
}

/// The manifest of an object. It has a type of its own because the cache is keyed by type.
#[derive(Debug)]
pub(crate) struct Manifest(pub(crate) Value);

/// Returns the entry of `metadata.ownerReferences` that names an object's controlling owner.
#[must_use]
pub fn owner_reference(api_version: &str, kind: &str, name: &str, uid: &Uid) -> Value {
    json!({
        "apiVersion": api_version,
        "kind": kind,
        "name": name,
        "uid": uid,
        "controller": true,
        "blockOwnerDeletion": true,
    })
}

/// What follows from an object.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outcome {
    /// What is to be committed; empty: nothing.
    pub step: Step,
    /// What has to be found out before it can go on. Asked again by a new leader.
    pub questions: Vec<Question>,
    /// When to look again, if nothing happens before.
    pub wake: Option<Timestamp>,
    /// The object needs no more work unless a user changes it, so the manager drops its cache.
    pub finished: bool,
}

impl Outcome {
    /// Returns the outcome for an object that needs no more work.
    #[must_use]
    pub fn finished() -> Self {
        Self { finished: true, ..Self::default() }
    }
}
