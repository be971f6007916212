//! Opens the buckets of namespaces for the coordinator.

use std::sync::Arc;

use muster_buckets::{Author, Location, NamespaceRules};
use muster_controllers::{ModelError, Runs};
use muster_model::OPERATOR_USER;
use muster_state::State;

/// Why the bucket of a namespace cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum BucketError {
    /// The namespace's Secret cannot be read.
    #[error("{0}")]
    Secret(ModelError),
    #[error(transparent)]
    Settings(#[from] muster_buckets::Error),
}

/// The only way in which the coordinator uses an endpoint that a namespace has set.
#[derive(Debug, Clone)]
pub struct NamespaceBuckets(pub Arc<dyn NamespaceRules>);

impl NamespaceBuckets {
    /// Opens a URI with the settings of a namespace. Sends no request.
    ///
    /// # Errors
    /// When the settings cannot be read or are invalid.
    pub fn open(&self, state: &State, namespace: &str, uri: &str) -> Result<Location, BucketError> {
        let settings = Runs::storage_settings(state, namespace).map_err(BucketError::Secret)?;
        let author = match Runs::storage_author(state, namespace) {
            Some(user) if user.0 == OPERATOR_USER => Author::Owner,
            _ => Author::Other,
        };
        Ok(Location::for_namespace(uri, namespace, settings, author, Arc::clone(&self.0))?)
    }
}
