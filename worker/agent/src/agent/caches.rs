//! The node's caches and their disk budget.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use muster_blobs::Digest;
use muster_disk::{
    BudgetUsage, Cache, CacheUsage, Durability, FileSystem, Pool, PooledCache, write_atomic_private,
};
use muster_environments::EnvironmentStore;
use muster_folders::{FolderCache, WhenBusy};
use muster_models::data_sets::DataSetStore;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::image_puller::images_folder;
use crate::runtime::{KERNELS_DIR, KernelCache};

/// The file in the agent's data directory from which commands learn the agent's settings.
const SETTINGS_FILE: &str = "caches.json";

/// Where the caches of a node are, and how large they may grow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCaches {
    /// The agent's data directory.
    #[serde(skip)]
    pub data: PathBuf,
    /// The directory of the environments. Images are stored next to it.
    pub environments: PathBuf,
    /// The limit for all caches together, in bytes. By default, each cache adds its percentage to
    /// the budget of the file system that it is on.
    pub budget: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CacheKind {
    Environments,
    Images,
    Folders,
    Models,
    DataSets,
    Kernels,
}

impl CacheKind {
    const ALL: [Self; 6] = [
        Self::Environments,
        Self::Images,
        Self::Folders,
        Self::Models,
        Self::DataSets,
        Self::Kernels,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Environments => "environments",
            Self::Images => "images",
            Self::Folders => "folders",
            Self::Models => "models",
            Self::DataSets => "data-sets",
            Self::Kernels => "kernels",
        }
    }

    /// The default share, in percent of the file system. An explicit budget is divided in the same
    /// proportions.
    fn percent(self) -> u64 {
        match self {
            Self::Environments | Self::Images => 25,
            Self::Folders => 5,
            Self::Models => 15,
            // They take what the others leave, because they can be sent or compiled again.
            Self::DataSets | Self::Kernels => 0,
        }
    }
}

impl NodeCaches {
    /// The settings that the agent with this data directory last ran with, if it has saved any.
    ///
    /// # Errors
    /// When the data directory cannot be read.
    pub fn load(data: &Path) -> io::Result<Option<Self>> {
        match fs::read(data.join(SETTINGS_FILE)) {
            Ok(json) => {
                let saved = serde_json::from_slice::<Self>(&json).ok();
                Ok(saved.map(|saved| Self { data: data.to_owned(), ..saved }))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Saves the settings for [`NodeCaches::load`]. A failure is only logged, so that an agent
    /// starts on a full disk.
    pub(super) fn save(&self) {
        let save = || {
            let absolute =
                Self { environments: std::path::absolute(&self.environments)?, ..self.clone() };
            write_atomic_private(
                &self.data.join(SETTINGS_FILE),
                &serde_json::to_vec(&absolute)?,
                Durability::Buffered,
            )
        };
        if let Err(error) = save() {
            warn!(%error, "cannot save the cache settings; `muster disk` may show outdated ones");
        }
    }

    /// Evicts unused entries until the caches are within their budget. Failures are logged. Blocks.
    pub fn enforce_budget(&self) {
        self.evict(None);
    }

    /// Like [`Self::enforce_budget`], after a job has used `folder`, which is kept. It waits for
    /// other users of the folders, because nothing may come later to make room for this one.
    pub(super) fn make_room_for(&self, folder: Digest) {
        self.evict(Some(folder));
    }

    fn evict(&self, new_folder: Option<Digest>) {
        for kinds in self.pools() {
            let open = |kind: &CacheKind| Some((*kind, self.open(*kind, new_folder)?));
            let caches: Vec<_> = kinds.iter().filter_map(open).collect();
            let members = caches
                .iter()
                .map(|(kind, cache)| PooledCache { cache: &**cache, share: self.share(*kind) });
            let pool = Pool { limit: self.limit(&kinds), members: members.collect() };
            if let Err(error) = pool.enforce() {
                warn!(%error, "cannot keep the caches within the disk budget");
            }
        }
    }

    /// Evicts what has not been used since a time, other than the `folders`, and returns the bytes
    /// that this frees. Blocks.
    ///
    /// Environments, images and downloaded models stay, because a node may be unable to get them
    /// again, and a suspended job needs the very download with which it started.
    pub(super) fn clean(
        &self,
        unused_since: SystemTime,
        folders: HashSet<Digest>,
    ) -> io::Result<u64> {
        let kinds = [CacheKind::DataSets, CacheKind::Kernels];
        let mut caches = Vec::from_iter(kinds.into_iter().filter_map(|kind| self.open(kind, None)));
        let store = self.folder_store()?;
        caches.push(Box::new(FolderCache { store, in_use: folders, when_busy: WhenBusy::Skip }));
        caches.iter().map(|cache| cache.free_unused_since(unused_since)).sum()
    }

    pub(super) fn folder_store(&self) -> io::Result<muster_folders::Store> {
        muster_folders::Store::open(&self.path(CacheKind::Folders)).map_err(io::Error::other)
    }

    /// Measures the caches. Blocks.
    pub fn usage(&self) -> Vec<BudgetUsage> {
        let measure = |kind: &CacheKind| CacheUsage {
            name: kind.name(),
            path: self.path(*kind),
            size: self.open(*kind, None).map_or(0, |cache| cache.usage()),
        };
        let is_shown = |kind: &&CacheKind| match kind {
            CacheKind::DataSets => self.path(CacheKind::DataSets).exists(),
            CacheKind::Kernels => KernelCache::new(&self.data).usage() > 0,
            _ => true,
        };
        let pools = self.pools().into_iter().map(|kinds| BudgetUsage {
            limit: Some(self.limit(&kinds)).filter(|limit| *limit < u64::MAX),
            caches: kinds.iter().filter(is_shown).map(measure).collect(),
        });
        let mut budgets: Vec<BudgetUsage> = pools.collect();

        let path = self.data.join(muster_files::ORPHANS_DIR);
        if path.exists() {
            let orphans = CacheUsage { name: "orphaned", size: muster_disk::usage(&path), path };
            budgets.push(BudgetUsage { limit: None, caches: vec![orphans] });
        }
        budgets
    }

    pub(super) fn path(&self, kind: CacheKind) -> PathBuf {
        match kind {
            CacheKind::Environments => self.environments.clone(),
            CacheKind::Images => images_folder(&self.environments),
            CacheKind::Folders => self.data.join("parts"),
            CacheKind::Models => self.data.join(muster_files::MODELS_DIR),
            CacheKind::DataSets => self.data.join("data-sets"),
            CacheKind::Kernels => self.data.join(KERNELS_DIR),
        }
    }

    /// The bytes that a cache keeps as long as other caches can give up space.
    pub(super) fn share(&self, kind: CacheKind) -> u64 {
        match self.budget {
            Some(budget) => {
                budget / CacheKind::ALL.map(CacheKind::percent).iter().sum::<u64>() * kind.percent()
            }
            None => {
                self.file_system(kind).map_or(u64::MAX, |disk| disk.capacity / 100 * kind.percent())
            }
        }
    }

    /// Groups the caches that share a limit.
    fn pools(&self) -> Vec<Vec<CacheKind>> {
        let mut pools: BTreeMap<Option<u64>, Vec<CacheKind>> = BTreeMap::new();
        for kind in CacheKind::ALL {
            let disk = if self.budget.is_none() { self.file_system(kind) } else { None };
            pools.entry(disk.map(|disk| disk.device)).or_default().push(kind);
        }
        pools.into_values().collect()
    }

    fn limit(&self, pool: &[CacheKind]) -> u64 {
        self.budget.unwrap_or_else(|| {
            pool.iter().map(|kind| self.share(*kind)).fold(0, u64::saturating_add)
        })
    }

    fn file_system(&self, kind: CacheKind) -> Option<FileSystem> {
        FileSystem::of(&self.path(kind)).ok()
    }

    /// Opens a cache if it exists. Errors are ignored here because the code that fills the cache
    /// reports them.
    fn open(&self, kind: CacheKind, new_folder: Option<Digest>) -> Option<Box<dyn Cache>> {
        let path = self.path(kind);
        if !path.exists() {
            return None;
        }
        Some(match kind {
            CacheKind::Environments => Box::new(EnvironmentStore::open(&path).ok()?),
            CacheKind::Images => Box::new(muster_images::Store::open(&path).ok()?),
            CacheKind::Models => Box::new(muster_models::Store::new(path)),
            CacheKind::DataSets => Box::new(DataSetStore::new(path)),
            CacheKind::Kernels => Box::new(KernelCache::new(&self.data)),
            CacheKind::Folders => Box::new(FolderCache {
                store: muster_folders::Store::open(&path).ok()?,
                in_use: new_folder.into_iter().collect(),
                when_busy: if new_folder.is_some() { WhenBusy::Wait } else { WhenBusy::Skip },
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_budget_is_a_part_of_the_file_system_and_an_explicit_one_is_saved() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().to_owned();
        let default = NodeCaches {
            environments: data.join("environments"),
            data: data.clone(),
            budget: None,
        };
        let limits =
            |caches: &NodeCaches| caches.usage().iter().map(|pool| pool.limit).collect::<Vec<_>>();
        assert_eq!(limits(&default), [Some(FileSystem::of(&data).unwrap().capacity / 100 * 70)]);
        assert_eq!(NodeCaches::load(&data).unwrap(), None);

        let explicit = NodeCaches { budget: Some(1_400), ..default };
        assert_eq!(limits(&explicit), [Some(1_400)]);
        assert_eq!(CacheKind::ALL.map(|kind| explicit.share(kind)), [500, 500, 100, 300, 0, 0]);
        explicit.save();
        assert_eq!(NodeCaches::load(&data).unwrap(), Some(explicit));
    }
}
