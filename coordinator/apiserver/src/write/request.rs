//! What a write asks for, and what comes of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_driver::DriverError;
use muster_kinds::Resource;
use muster_model::{Namespace, Uid};
use muster_state::State;
use serde_json::Value;

use super::refusal::Refusal;

/// One object that is to be written.
#[derive(Debug, Clone)]
pub struct Write {
    /// Its resource.
    pub resource: Resource,
    /// Its namespace, unless the change names another. Nothing for what belongs to the whole cluster.
    pub namespace: Namespace,
    /// Its name; empty: the change names it.
    pub name: String,
    /// What is to become of it.
    pub change: Change,
}

impl Write {
    /// The namespace and, if it has one yet, the name of the object.
    #[must_use]
    pub fn place(&self) -> (&str, Option<&str>) {
        let sent = match &self.change {
            Change::Create(object) | Change::Replace(object) => object,
            Change::Apply { config, .. } => config,
            Change::Patch(_) => &Value::Null,
        };
        let text = |field: &str| sent["metadata"][field].as_str().filter(|text| !text.is_empty());
        let name = Some(&*self.name).filter(|name| !name.is_empty()).or(text("name"));
        (text("namespace").unwrap_or(self.namespace.as_str()), name)
    }
}

/// What is to become of an object.
#[derive(Debug, Clone)]
pub enum Change {
    /// It is made; it must not be there.
    Create(Value),
    /// Another manifest takes the place of the whole object.
    Replace(Value),
    /// A patch changes it.
    Patch(Patch),
    /// A manager says what it wants of the object, and leaves alone what others have set (server-side apply).
    Apply {
        /// What it wants.
        config: Value,
        /// Whether fields of others with other values are taken over.
        force: bool,
        /// Whether the object is made if it is not there.
        creates: bool,
    },
}

/// A patch of an object as clients see it.
#[derive(Debug, Clone)]
pub enum Patch {
    /// RFC 7396.
    Merge(Value),
    /// RFC 6902.
    Json(Value),
    /// A merge patch that knows the lists of built-in kinds.
    Strategic(Value),
}

/// How objects are written.
#[derive(Debug, Clone)]
pub struct WriteOptions {
    /// Who is noted for the fields that change.
    pub manager: String,
    /// Whether everything is checked and nothing changed.
    pub dry_run: bool,
    /// What becomes of fields that are not known.
    pub unknown_fields: UnknownFields,
    /// The directory that a manifest came from, see [`muster_model::annotations::SUBMIT_DIR`]. Empty: none.
    pub submit_dir: String,
    /// The virtual environment that is active there. Empty: none.
    pub virtual_environment: String,
    /// What was sent of the directory, see [`muster_model::annotations::FOLDER`]. Empty: nothing.
    pub folder: String,
}

/// What becomes of fields that are not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownFields {
    /// Nobody is told.
    Ignore,
    /// They are worth a warning.
    Warn,
    /// The object is refused for those that look like a mistyped known one; the others are worth a warning.
    RefuseTypos,
    /// The object is refused.
    Refuse,
}

/// What was done about an object.
#[derive(Debug, Clone)]
pub struct Written {
    /// Its resource.
    pub resource: Resource,
    /// Its namespace; empty for what belongs to the whole cluster.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: Uid,
    /// What has become of it.
    pub outcome: Outcome,
    /// What its author should know.
    pub warnings: Vec<String>,
}

/// What has become of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It was made.
    Created,
    /// It was changed.
    Configured,
    /// It was like that already.
    Unchanged,
}

/// Objects that were written, and the state as it is with them.
#[derive(Debug, Clone)]
pub struct Done {
    /// In the order in which they were asked for.
    pub written: Vec<Written>,
    /// Of a dry run: as it would be.
    pub state: Arc<State>,
}

/// Why nothing was written.
#[derive(Debug)]
pub enum WriteError {
    /// Objects that cannot be written, by their places among those that were asked for.
    Refused(BTreeMap<usize, Refusal>),
    /// The whole cannot be committed.
    Driver(DriverError),
    /// Others keep changing the objects.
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
