//! The interface between controllers and the manager.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use muster_kinds::UnreadableStatus;
use muster_model::{ObjectKey, Reason, Timestamp, Uid, UnreadableManifest, controlled_by};
use muster_state::{Object, OwnedIndex, State, Step};
use serde::de::DeserializeOwned;
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_128;

use crate::cache::Cache;
use crate::question::{Answer, Question};

/// Reconciles the objects of one resource. A controller is stateless: anything it needs next time
/// goes into the object's status.
pub trait Controller: Send + Sync {
    /// Returns the resource, as [`ObjectKey::resource`] names it.
    fn resource(&self) -> &'static str;

    /// Returns the resources that the controller reads besides its own. A change of such an object
    /// reconciles the controller's objects in the same namespace, or all of them if it has no
    /// namespace.
    fn dependencies(&self) -> &'static [&'static str] {
        &[]
    }

    /// Decides what to do about an object. Called after every change to the object or its
    /// dependents, when an answer arrives, and at the requested wake-up time.
    ///
    /// # Errors
    /// A stored manifest or status does not parse.
    fn reconcile(&self, view: &View<'_>) -> Reconciled;
}

/// The result of a reconciliation. After an error the object gets one warning and stays as it is.
pub type Reconciled = Result<Outcome, UnreadableStatus>;

/// Returns the key of a stored object.
pub(crate) fn object_key(resource: &str, namespace: &str, name: impl Into<String>) -> ObjectKey {
    ObjectKey { resource: resource.into(), namespace: namespace.into(), name: name.into() }
}

/// The input of a reconcile.
#[derive(Debug, Clone, Copy)]
pub struct View<'v> {
    /// The whole state. Look-ups are cheap, but a scan is not.
    pub state: &'v State,
    /// The key of the object.
    pub key: &'v ObjectKey,
    /// The object to reconcile.
    pub object: &'v Object,
    /// The object's dependents, or `None` if it has none.
    pub owned: Option<&'v OwnedIndex>,
    /// The answers to the controller's [`Outcome::questions`] that have arrived since the last
    /// committed step.
    pub answers: &'v BTreeMap<Question, Answer>,
    /// The reason why the last step was refused, such as a full quota.
    pub refused: Option<&'v Reason>,
    /// The current time.
    pub now: Timestamp,
    /// Data derived from the object. The manager clears it when the manifest changes.
    pub(crate) cache: &'v Cache,
}

impl View<'_> {
    /// Returns the object's `spec`, parsed once for each version of its manifest.
    ///
    /// # Errors
    /// It is not a `T`, for example because another version has admitted it.
    pub fn spec<T: DeserializeOwned + Send + Sync + 'static>(
        &self,
    ) -> Result<Arc<T>, UnreadableStatus> {
        self.parse_once(|| self.object.spec(self.key))
    }

    /// Returns the object's whole manifest, parsed once for each version.
    pub(crate) fn manifest(&self) -> Result<Arc<Manifest>, UnreadableStatus> {
        self.parse_once(|| self.object.manifest(self.key).map(Manifest))
    }

    fn parse_once<T: Send + Sync + 'static>(
        &self,
        parse: impl FnOnce() -> Result<T, UnreadableManifest>,
    ) -> Result<Arc<T>, UnreadableStatus> {
        self.cache.with(|parsed: &mut Option<Arc<T>>| match parsed {
            Some(parsed) => Ok(Arc::clone(parsed)),
            None => Ok(Arc::clone(parsed.insert(Arc::new(parse()?)))),
        })
    }

    /// Returns a uid that an earlier job or object with this key cannot have had.
    pub(crate) fn new_uid(&self, key: &impl Display) -> Uid {
        let seed = format!("{} {key} {}", self.object.uid, self.state.applied());
        let hex = format!("{:032x}", xxh3_128(seed.as_bytes()));
        Uid([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
    }

    /// Returns `metadata.ownerReferences` for a dependent of this object, which is of the given
    /// kind.
    pub fn owner_references(&self, api_version: &str, kind: &str) -> Value {
        controlled_by(api_version, kind, &self.key.name, &self.object.uid.0)
    }
}

/// The manifest of an object. It has a type of its own because the cache is keyed by type.
#[derive(Debug)]
pub(crate) struct Manifest(pub(crate) Value);

/// The result of a reconcile.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outcome {
    /// The changes to commit. An empty step commits nothing.
    pub step: Step,
    /// The questions that must be answered before the object can proceed. A new leader asks them
    /// again.
    pub questions: Vec<Question>,
    /// The time of the next reconcile, unless something triggers one earlier.
    pub wake: Option<Timestamp>,
    /// Whether the object needs no more work unless a user changes it. The manager then drops its
    /// cache.
    pub finished: bool,
}

impl Outcome {
    /// Returns the outcome for an object that needs no more work.
    pub fn finished() -> Self {
        Self { finished: true, ..Self::default() }
    }

    /// Asks for the next reconcile at the latest at this time.
    pub(crate) fn wake_by(&mut self, at: Timestamp) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }
}
