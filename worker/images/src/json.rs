//! The store's small JSON files.

use std::fs;
use std::path::Path;

use muster_disk::{Durability, write_atomic};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Error;

/// Writes a file atomically. It is not flushed, because that would wait for all the layers unpacked
/// before it.
pub(crate) fn write(path: &Path, contents: &impl Serialize) -> Result<(), Error> {
    let write = || write_atomic(path, &serde_json::to_vec(contents)?, Durability::Buffered);
    write().map_err(Error::io("write", path))
}

/// Returns `None` if the file is missing, empty after a power failure, or unreadable for this
/// version.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}
