//! `metadata.resourceVersion`, which encodes the Raft index of a change and its position within
//! that entry.

use muster_model::{MetaField, ObjectMeta};
use muster_state::Index;
use serde_json::Value;

/// Number of resource versions per Raft index. Each change in an entry gets its own version.
pub(crate) const VERSIONS_PER_INDEX: u64 = 1_000_000;

/// Returns the first resource version of an index.
pub(crate) fn version_of(index: Index) -> u64 {
    index.0.saturating_mul(VERSIONS_PER_INDEX)
}

/// Returns the index of a resource version. An invalid version maps to index 0, which precedes
/// every write.
pub(crate) fn index_of_version(version: &str) -> Index {
    Index(version.parse::<u64>().map_or(0, |version| version / VERSIONS_PER_INDEX))
}

/// Sets the resource version of an object.
pub(crate) fn set_version(object: &mut Value, version: u64) {
    if object.metadata().is_object() {
        object.set_meta(MetaField::ResourceVersion, version.to_string());
    }
}

/// Returns the object with the version at which its record was written, or version 1 if it was
/// never written.
pub(crate) fn with_version(mut object: Value, written: Option<Index>) -> Value {
    set_version(&mut object, version_of(written.unwrap_or_default()).max(1));
    object
}
