//! The settings with which a namespace reaches its bucket.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use muster_kinds::UnreadableStatus;
use muster_model::{ObjectKey, UserName};
use muster_state::State;

use super::Runs;
use crate::ModelError;
use crate::controller::object_key;
use crate::stored_manifest::find_manifest;

impl Runs {
    /// Returns a look-up in the Secret that holds a namespace's bucket endpoint and credentials.
    ///
    /// # Errors
    /// The Secret cannot be read. Without it, requests would go to the default endpoint.
    pub fn storage_settings(
        state: &State,
        namespace: &str,
    ) -> Result<impl Fn(&str) -> Option<String> + use<>, ModelError> {
        let key = Self::storage_key(namespace);
        state.check_readable(&key).map_err(ModelError::Secret)?;
        let secret =
            find_manifest(state, &key).map_err(UnreadableStatus::from)?.unwrap_or_default();
        Ok(move |name: &str| {
            String::from_utf8(BASE64_STANDARD.decode(secret["data"][name].as_str()?).ok()?).ok()
        })
    }

    /// Returns who last changed the Secret of [`Self::storage_settings`].
    pub fn storage_author<'s>(state: &'s State, namespace: &str) -> Option<&'s UserName> {
        state.tables().objects.get(&Self::storage_key(namespace))?.owner.as_ref()
    }

    fn storage_key(namespace: &str) -> ObjectKey {
        object_key("secrets", namespace, muster_pipelines::STORAGE_SECRET)
    }
}
