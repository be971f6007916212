//! The settings with which a namespace reaches its bucket.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use muster_model::ObjectKey;
use muster_state::State;
use serde_json::Value;

use super::Runs;

impl Runs {
    /// Returns a value of the Secret that holds a namespace's bucket endpoint and credentials.
    pub fn storage_setting(state: &State, namespace: &str, name: &str) -> Option<String> {
        let key = ObjectKey {
            resource: "secrets".into(),
            namespace: namespace.into(),
            name: Self::STORAGE.into(),
        };
        let secret: Value = serde_json::from_str(&state.tables().objects.get(&key)?.json).ok()?;
        String::from_utf8(BASE64_STANDARD.decode(secret["data"][name].as_str()?).ok()?).ok()
    }
}
