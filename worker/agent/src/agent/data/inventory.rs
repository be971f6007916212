//! Lists the node's data.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_disk::{Discarded, FileSystem};
use muster_model::data::{ARTIFACT_CLAIM, DataKind};
use muster_models::data_sets::DataSetStore;
use muster_proto::v1 as wire;
use tracing::{info, warn};

use super::{FOLDERS_DIR, HOMES_DIR, LOGS_DIR, Layout, NodeData, is_plain};
use crate::agent::caches::CacheKind;
use crate::agent::step_folders::COPIES_DIR;

/// A file in the directory of claims by which nodes find out that they share it.
const VOLUME_FILE: &str = ".muster-volume";
/// Keeps the answer within the size of a message. The logs of jobs are left out first.
const MAX_ITEMS: usize = 100_000;

/// A directory that holds data.
#[derive(Debug, Clone)]
pub(super) struct Directory {
    /// The folder of a job counts as outputs until it has been compared with what was sent.
    pub(super) kind: DataKind,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) path: PathBuf,
    /// The group of the namespace's directory of claims.
    group: u32,
    /// Whether it is the folder of a job that has a replica on this node.
    pub(super) is_active: bool,
}

impl Directory {
    fn new(kind: DataKind, name: String, path: PathBuf) -> Self {
        Self { kind, namespace: String::new(), name, path, group: 0, is_active: false }
    }
}

impl NodeData {
    /// Deletes what the coordinator has discarded, and lists the rest. Returns `None` if the data
    /// directory cannot be read, so that nothing counts as gone. Blocks.
    pub(in crate::agent) fn inventory(
        self: &Arc<Self>,
        wanted: &wire::InventoryWanted,
    ) -> Option<wire::NodeInventory> {
        let layout = &self.layout;
        let mut inventory = wire::NodeInventory::default();
        self.discard_all(&wanted.discard, &mut inventory);
        inventory.cleaned = wanted.clean.as_ref().map(|request| self.clean(request));
        inventory.volume = volume_id(&layout.claims).unwrap_or_default();

        let claims = if wanted.skip_claims { None } else { list_claims(&layout.claims).ok() };
        inventory.lists_claims = claims.is_some();
        let mut directories = claims.unwrap_or_default();
        match list_own(layout) {
            Ok(own) => directories.extend(own),
            Err(error) => {
                warn!(%error, "cannot list the node's data");
                return None;
            }
        }
        directories.extend(list_runs(Path::new(&wanted.pipeline_root)));
        directories.sort_by_key(|directory| directory.kind);
        directories.truncate(MAX_ITEMS);

        if wanted.wait_ms > 0 {
            self.measure(&directories, Duration::from_millis(wanted.wait_ms));
        }
        for directory in directories {
            let (kind, bytes) = self.sizes.get(&directory);
            let output_bytes = self.sizes.output_bytes(&directory);
            let replaced_bytes = self.sizes.replaced_bytes(&directory);
            let Directory { namespace, name, group, .. } = directory;
            let data = Some(wire::DataName { kind: kind.to_string(), namespace, name });
            let item = wire::InventoryItem { data, bytes, group, output_bytes, replaced_bytes };
            inventory.items.push(item);
        }
        for (name, bytes) in self.sizes.caches() {
            let kind = DataKind::Cache.to_string();
            let data = Some(wire::DataName { kind, namespace: String::new(), name: name.into() });
            inventory.items.push(sized_item(data, bytes));
        }
        let data_sets = DataSetStore::new(layout.caches.path(CacheKind::DataSets));
        for ((namespace, name), bytes) in data_sets.kept_bytes_by_set() {
            let data =
                Some(wire::DataName { kind: DataKind::DataSet.to_string(), namespace, name });
            inventory.items.push(sized_item(data, bytes));
        }

        if let Ok(disk) = FileSystem::of(layout.data()) {
            inventory.capacity = disk.capacity;
            inventory.available = disk.available;
        }
        Some(inventory)
    }

    fn discard_all(&self, discard: &[wire::DataName], inventory: &mut wire::NodeInventory) {
        let _deleting = self.deleting.lock();
        let mut taken = Vec::new();
        for data in discard {
            match self.layout.discard(data) {
                Ok(entries) => {
                    info!(data.kind, data.namespace, data.name, "deleting data");
                    taken.extend(entries);
                    inventory.discarded.push(data.clone());
                }
                Err(error) => inventory.discard_error = error.to_string(),
            }
        }

        self.discard_abandoned_transfers();
        for kind in [DataKind::Claim, DataKind::Home] {
            taken.extend(self.layout.trash(kind).leftovers());
        }
        if !taken.is_empty() {
            // If the thread cannot start, a later inventory finds the entries again.
            let delete = move || taken.into_iter().for_each(Discarded::delete);
            let _ = std::thread::Builder::new().name("delete-data".into()).spawn(delete);
        }
    }
}

impl Layout {
    /// Returns the uids of the jobs that have a replica on this node.
    pub(super) fn active_jobs(&self) -> io::Result<BTreeSet<String>> {
        let replicas = match subdirectories(&self.data().join("replicas")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            replicas => replicas?,
        };
        // The name of a replica's directory is `JOB-RANK-FENCE`.
        let jobs = replicas.iter().filter_map(|(name, _)| name.rsplitn(3, '-').nth(2));
        Ok(jobs.map(str::to_owned).collect())
    }
}

fn sized_item(data: Option<wire::DataName>, bytes: u64) -> wire::InventoryItem {
    wire::InventoryItem { data, bytes: Some(bytes), ..wire::InventoryItem::default() }
}

/// Returns what identifies the directory of claims. The inode tells it from a copy of it.
fn volume_id(claims: &Path) -> io::Result<String> {
    let path = claims.join(VOLUME_FILE);
    if let Ok(mut file) = File::create_new(&path) {
        let id = muster_shim::machine::random::hexadecimal();
        // An empty file would stay for ever.
        id.and_then(|id| file.write_all(id.as_bytes()))
            .inspect_err(|_| drop(fs::remove_file(&path)))?;
    }

    let metadata = fs::symlink_metadata(&path)?;
    if !metadata.is_file() || metadata.len() != 32 {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(format!("{}:{}", fs::read_to_string(&path)?, metadata.ino()))
}

/// Returns the names and paths of the visible subdirectories.
fn subdirectories(parent: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        if let Ok(name) = entry.file_name().into_string()
            && is_plain(&name)
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
        {
            found.push((name, entry.path()));
        }
    }
    Ok(found)
}

fn list_claims(root: &Path) -> io::Result<Vec<Directory>> {
    let mut directories = Vec::new();
    for (namespace, path) in subdirectories(root)? {
        let group = fs::symlink_metadata(&path)?.gid();
        for (name, path) in subdirectories(&path)? {
            let directory = match name.as_str() {
                ARTIFACT_CLAIM => Directory::new(DataKind::Artifacts, String::new(), path),
                _ => Directory::new(DataKind::Claim, name, path),
            };
            directories.push(Directory { namespace: namespace.clone(), group, ..directory });
        }
    }
    Ok(directories)
}

/// Lists `ROOT/PIPELINE/RUN`, if the root is on the node's own disk.
fn list_runs(root: &Path) -> Vec<Directory> {
    if !root.is_absolute() || muster_host::paths::is_shared_file_system(root) {
        return Vec::new();
    }
    // Most nodes have no such directory.
    let pipelines = subdirectories(root).unwrap_or_default();
    let runs = pipelines.iter().flat_map(|(_, path)| subdirectories(path).unwrap_or_default());
    runs.map(|(run, path)| Directory::new(DataKind::ArtifactCopies, run, path)).collect()
}

/// Lists what is in the agent's data directory.
fn list_own(layout: &Layout) -> io::Result<Vec<Directory>> {
    let list = |name: &str| match subdirectories(&layout.data().join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        found => found,
    };

    let mut directories = Vec::new();
    for (id, path) in list(HOMES_DIR)? {
        directories.push(Directory::new(DataKind::Home, id, path));
    }
    for (namespace, path) in list(COPIES_DIR)? {
        let copies = Directory::new(DataKind::ArtifactCopies, String::new(), path);
        directories.push(Directory { namespace, ..copies });
    }

    let active = layout.active_jobs()?;
    for (job, path) in list(FOLDERS_DIR)? {
        let is_active = active.contains(&job);
        directories.push(Directory { is_active, ..Directory::new(DataKind::Outputs, job, path) });
    }
    for (job, path) in list(LOGS_DIR)? {
        directories.push(Directory::new(DataKind::Logs, job, path));
    }
    Ok(directories)
}
