//! `complete.json`, the file that marks an environment as complete. It is written after everything
//! else is on disk, so a directory without it is an unfinished build.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_disk::{Durability, Usage, optional, read_optional, sync_file_system, write_atomic};
use muster_privileges::TEMPORARY_IDS;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::interpreter::Interpreter;
use crate::recipe::{EnvironmentKey, Recipe};

pub(crate) const MARKER_FILE: &str = "complete.json";
/// Smaller files would make a marker long, and add little to a size.
const MIN_LINKED_BYTES: u64 = 64 << 10;

/// The metadata of a built environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Marker {
    pub(crate) key: EnvironmentKey,
    pub(crate) recipe: Recipe,
    pub(crate) interpreter: Interpreter,
    /// Such as `uv 0.13.9`.
    pub(crate) builder: String,
    /// Versions by package.
    pub(crate) packages: BTreeMap<String, String>,
    /// Bytes on disk.
    pub(crate) size: u64,
    /// The bytes of the larger files that other environments may share, by inode. Searching for
    /// them whenever the budget is checked would delay the starts of jobs.
    #[serde(default)]
    pub(crate) linked: BTreeMap<u64, u64>,
    /// Seconds since the Unix epoch.
    pub(crate) created: u64,
    /// The duration of the build in milliseconds.
    pub(crate) took: u64,
    pub(crate) notices: Vec<String>,
    /// Whether modules remain to be compiled.
    #[serde(default)]
    pub(crate) needs_bytecode: bool,
}

impl Marker {
    /// Reads the marker of a folder. `None` if there is none, or none that this version can parse.
    pub(crate) fn read(folder: &Path) -> Result<Option<Self>, Error> {
        if !Self::exists(folder)? {
            return Ok(None);
        }
        let text = read_optional(&folder.join(MARKER_FILE)).map_err(Error::io("use", folder))?;
        Ok(text.and_then(|text| serde_json::from_slice(&text).ok()))
    }

    /// Whether the folder has a marker, readable or not.
    pub(crate) fn exists(folder: &Path) -> Result<bool, Error> {
        let metadata = optional(folder, fs::metadata(folder)).map_err(Error::io("use", folder))?;
        // An installer could write one while the folder is still its own.
        if metadata.is_none_or(|found| !found.is_dir() || TEMPORARY_IDS.contains(&found.uid())) {
            return Ok(false);
        }
        folder.join(MARKER_FILE).try_exists().map_err(Error::io("read", folder))
    }

    pub(crate) fn measure(&mut self, folder: &Path) {
        let Usage { bytes, linked } = Usage::inside(folder);
        self.size = bytes;
        self.linked = linked.into_iter().map(|((_, inode), bytes)| (inode, bytes)).collect();
        self.linked.retain(|_, bytes| *bytes >= MIN_LINKED_BYTES);
    }

    /// Flushes the environment to disk and then writes the marker.
    pub(crate) fn write(&self, folder: &Path) -> Result<(), Error> {
        let failed = |error| Error::io("write the marker of the environment", folder)(error);
        sync_file_system(folder).map_err(failed)?;
        let mut json = serde_json::to_vec_pretty(self).map_err(|error| failed(error.into()))?;
        json.push(b'\n');
        write_atomic(&folder.join(MARKER_FILE), &json, Durability::Synced).map_err(failed)
    }

    pub(crate) fn created(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.created)
    }
}

/// Checks cheaply that an environment has its configuration and a Python executable. The link to
/// Python dangles if the base interpreter was uninstalled.
pub(crate) fn looks_intact(folder: &Path) -> bool {
    let python = folder.join("bin/python");
    folder.join("pyvenv.cfg").is_file() && crate::machine::is_program(&python)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_marker_is_not_that_of_an_unfinished_build() {
        let folder = tempfile::tempdir().unwrap();
        assert!(Marker::read(folder.path()).unwrap().is_none());

        std::os::unix::fs::symlink(MARKER_FILE, folder.path().join(MARKER_FILE)).unwrap();
        assert!(Marker::exists(folder.path()).is_err());
        assert!(Marker::read(folder.path()).is_err());
    }
}
