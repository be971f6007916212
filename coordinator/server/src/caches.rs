//! The caches that a member keeps on disk besides its state, and their size limits.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use muster_disk::{BudgetUsage, CacheUsage, Durability, FileSystem, usage, write_atomic_private};
use muster_proto::v1 as wire;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::config::Config;

/// The file below the data directory from which `muster disk` learns the member's settings.
const SETTINGS_FILE: &str = "coordinator/caches.json";
/// The directory below the data directory for the folders that are sent with jobs.
pub(crate) const FOLDERS_DIRECTORY: &str = "coordinator/folders";
/// The directory below the data directory with the database of the state's records.
const DATABASE_DIRECTORY: &str = "coordinator/records";
/// The limit for folders, in percent of the file system.
const FOLDERS_PERCENT: u64 = 10;

#[derive(Debug, Serialize, Deserialize)]
struct Settings {
    pipeline_root: String,
    artifact_limit: Option<u64>,
}

impl Settings {
    fn of(config: &Config) -> Self {
        Self { pipeline_root: config.pipeline_root(), artifact_limit: config.artifact_limit }
    }
}

/// The limit in bytes for the folder store at `root`.
pub(crate) fn folders_limit(root: &Path) -> Option<u64> {
    FileSystem::of(root).ok().map(|disk| disk.capacity / 100 * FOLDERS_PERCENT)
}

/// Saves the settings for [`disk_usage`]. A failure is only logged, so that a member starts on a
/// full disk.
pub(crate) fn save_settings(config: &Config) {
    let save = || {
        let json = serde_json::to_vec(&Settings::of(config))?;
        write_atomic_private(&config.data.join(SETTINGS_FILE), &json, Durability::Buffered)
    };
    if let Err(error) = save() {
        warn!(%error, "cannot save the cache settings; `muster disk` may show outdated ones");
    }
}

/// Measures the database and the folders of the member with this data directory. Blocks.
pub(crate) fn measure_member(data: &Path) -> wire::CoordinatorDisk {
    wire::CoordinatorDisk {
        database_bytes: usage(&data.join(DATABASE_DIRECTORY)),
        folder_bytes: usage(&data.join(FOLDERS_DIRECTORY)),
    }
}

/// Measures the folders and artifacts of the member with this data directory, if there is one.
/// Blocks.
///
/// # Errors
/// When the data directory cannot be read.
pub fn disk_usage(data: &Path) -> io::Result<Vec<BudgetUsage>> {
    let folders = data.join(FOLDERS_DIRECTORY);
    if !folders.try_exists()? {
        return Ok(Vec::new());
    }
    let saved = match fs::read(data.join(SETTINGS_FILE)) {
        Ok(json) => serde_json::from_slice(&json).ok(),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let settings = saved.unwrap_or_else(|| Settings::of(&Config::new(data.to_owned())));
    let measure = |name, limit, path: PathBuf| BudgetUsage {
        limit,
        caches: vec![CacheUsage { name, size: usage(&path), path }],
    };
    let mut budgets = vec![measure("coordinator-folders", folders_limit(&folders), folders)];
    if !settings.pipeline_root.contains("://") {
        budgets.push(measure("artifacts", settings.artifact_limit, settings.pipeline_root.into()));
    }
    Ok(budgets)
}
