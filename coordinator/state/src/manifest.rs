//! Parses the JSON that the state stores as text.
//!
//! Text that does not parse is never taken for an empty object. A command that depends on it is
//! refused. Code that cannot refuse, such as the end of a job, does what loses nothing.

use std::fmt::Display;

use muster_model::UnreadableManifest;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::record::{Job, Object};

/// Parses stored JSON. `name` identifies its object in the error.
///
/// # Errors
/// The text is not a `T`.
pub fn parse<T: DeserializeOwned>(json: &str, name: impl Display) -> Result<T, UnreadableManifest> {
    serde_json::from_str(json).map_err(|error| UnreadableManifest::new(name, error))
}

impl Job {
    /// Parses the job's manifest.
    ///
    /// # Errors
    /// It does not parse.
    pub fn manifest(&self) -> Result<Value, UnreadableManifest> {
        parse(&self.manifest, &self.key)
    }
}

impl Object {
    /// Parses the object's manifest. `name` identifies the object in the error.
    ///
    /// # Errors
    /// The manifest is not a `T`.
    pub fn manifest<T: DeserializeOwned>(
        &self,
        name: impl Display,
    ) -> Result<T, UnreadableManifest> {
        parse(&self.json, name)
    }

    /// Parses the object's `spec` field. If it may be missing, `T` must be an `Option`.
    ///
    /// # Errors
    /// The field is not a `T`.
    pub fn spec<T: DeserializeOwned>(&self, name: impl Display) -> Result<T, UnreadableManifest> {
        #[derive(Deserialize)]
        struct Manifest<T> {
            spec: T,
        }
        self.manifest::<Manifest<T>>(name).map(|manifest| manifest.spec)
    }
}
