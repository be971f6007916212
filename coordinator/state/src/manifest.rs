//! Parses the manifests of stored objects.

use std::fmt::Display;

use muster_model::UnreadableManifest;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::record::Object;

impl Object {
    /// Parses the object's manifest. `name` identifies the object in the error.
    ///
    /// # Errors
    /// The manifest is not a `T`.
    pub fn manifest<T: DeserializeOwned>(
        &self,
        name: impl Display,
    ) -> Result<T, UnreadableManifest> {
        serde_json::from_str(&self.json).map_err(|error| UnreadableManifest::new(name, error))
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
