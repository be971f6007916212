//! The inputs and results of writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_driver::DriverError;
use muster_kinds::Resource;
use muster_model::{MetaField, Namespace, ObjectMeta, Uid, UserName};
use muster_state::State;
use serde_json::Value;

use super::refusal::Refusal;

/// A request to write one object.
#[derive(Debug, Clone)]
pub struct Write {
    pub resource: Resource,
    /// The namespace, unless the change names one. Ignored for cluster-scoped resources.
    pub namespace: Namespace,
    /// The name of the object. If empty, it is taken from the change.
    pub name: String,
    pub change: Change,
}

impl Write {
    /// Returns the namespace of the object and its name, unless the name is yet to be generated.
    pub fn namespace_and_name(&self) -> (&str, Option<&str>) {
        let manifest = match &self.change {
            Change::Create(object) | Change::Replace(object) => object,
            Change::Apply { config, .. } => config,
            Change::Patch(_) => &Value::Null,
        };
        let text = |field| manifest.meta(field).as_str().filter(|text| !text.is_empty());
        let name = Some(&*self.name).filter(|name| !name.is_empty()).or(text(MetaField::Name));
        (text(MetaField::Namespace).unwrap_or(self.namespace.as_str()), name)
    }
}

/// The change to make to an object.
#[derive(Debug, Clone)]
pub enum Change {
    /// Creates the object, which must not exist.
    Create(Value),
    /// Replaces the whole object.
    Replace(Value),
    Patch(Patch),
    /// Server-side apply: sets the fields in `config` and keeps those set by other managers.
    Apply {
        config: Value,
        /// Whether to take over conflicting fields from other managers.
        force: bool,
        /// Whether to create the object if it does not exist.
        allow_create: bool,
    },
}

/// A patch, which applies to the object as clients see it.
#[derive(Debug, Clone)]
pub enum Patch {
    /// A JSON merge patch (RFC 7396).
    Merge(Value),
    /// A JSON patch (RFC 6902).
    Json(Value),
    /// A strategic merge patch, which merges the lists of built-in kinds by key.
    Strategic(Value),
}

/// Options that apply to all writes of a request.
#[derive(Debug, Clone)]
pub struct WriteOptions {
    /// The authenticated caller, who owns what the request creates. `None` for Muster's own writes.
    pub user: Option<UserName>,
    /// Decides which sent folders the objects may name. `None` for Muster's own writes.
    pub caller: Option<crate::access::Caller>,
    /// The field manager that is recorded for changed fields.
    pub manager: String,
    /// Runs all checks without changing anything.
    pub dry_run: bool,
    pub unknown_fields: UnknownFields,
    /// The directory that the manifest was submitted from, or empty. See
    /// [`muster_model::annotations::SUBMIT_DIR`].
    pub submit_dir: String,
    /// The submitter's active Python virtual environment, or empty.
    pub virtual_environment: String,
    /// The uploaded copy of the directory, or empty. See [`muster_model::annotations::FOLDER`].
    pub folder: String,
    /// A job that has stopped. If a new job needs its name, it stays as an earlier run.
    pub replaces: Option<muster_model::Uid>,
}

impl WriteOptions {
    /// Returns the options of a write that no user has made and that comes from no directory.
    pub fn new(manager: String) -> Self {
        Self {
            user: None,
            caller: None,
            manager,
            dry_run: false,
            unknown_fields: UnknownFields::Ignore,
            submit_dir: String::new(),
            virtual_environment: String::new(),
            folder: String::new(),
            replaces: None,
        }
    }

    /// Returns the options of a write that `caller` makes and that comes from no directory.
    pub fn by(caller: &crate::access::Caller, manager: &str) -> Self {
        Self { user: caller.user_name(), caller: Some(caller.clone()), ..Self::new(manager.into()) }
    }
}

/// How unknown fields in a manifest are handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownFields {
    /// Accept them silently.
    Ignore,
    /// Accept them with a warning.
    Warn,
    /// Refuse the object if one looks like a typo of a known field, and warn about the others.
    RefuseTypos,
    /// Refuse the object.
    Refuse,
}

/// The result of writing one object.
#[derive(Debug, Clone)]
pub struct WrittenObject {
    pub resource: Resource,
    /// Empty for cluster-scoped resources.
    pub namespace: String,
    pub name: String,
    pub uid: Uid,
    pub outcome: Outcome,
    /// Warnings for the author of the manifest.
    pub warnings: Vec<String>,
    /// The path of the field for each of the `warnings` that is about one.
    pub warning_fields: BTreeMap<String, String>,
}

/// The effect of a write on an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Created,
    /// The existing object was changed.
    Configured,
    /// The object already matched the request.
    Unchanged,
}

/// The result of a successful request.
#[derive(Debug, Clone)]
pub struct WriteSummary {
    /// The written objects, in request order.
    pub written: Vec<WrittenObject>,
    /// The state after the writes. For a dry run, the state that would result.
    pub state: Arc<State>,
}

/// Why nothing was written.
#[derive(Debug)]
pub enum WriteError {
    /// The refusals, by index of the write in the request.
    Refused(BTreeMap<usize, Refusal>),
    /// The request could not be committed.
    Driver(DriverError),
    /// Every attempt conflicted with a concurrent write.
    Contended,
}

impl From<Refusal> for WriteError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(BTreeMap::from([(0, refusal)]))
    }
}

impl From<DriverError> for WriteError {
    fn from(error: DriverError) -> Self {
        Self::Driver(error)
    }
}
