//! The node's cache of the kernels that `torch.compile` and Triton have compiled.
//!
//! Kernels are executable code, so replicas share an entry only if their account, namespace and
//! images are the same. [`muster_shim::kernels`] leads the programs to it.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use muster_blobs::Digest;
use muster_disk::{Cache, Discarded, Entry, LockedFile, Touch as _, Trash};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_shim::kernels::{INDUCTOR_DIR, LINK, TRITON_DIR, cache_of};
use muster_shim::record::Launch;
use tracing::warn;

use super::directory::{self, DataDirectory};
use super::prepare::containers;
use super::shared::Shared;

pub(crate) const KERNELS_DIR: &str = "kernels";
const TRASH_DIR: &str = ".trash";
const PARTS: [&str; 2] = [INDUCTOR_DIR, TRITON_DIR];

const EVICTION: TaskKind =
    TaskKind { name: "kernel eviction", on_stop: OnStop::Abort, on_end: OnEnd::Log };

#[derive(Debug)]
pub(crate) struct KernelCache {
    root: PathBuf,
    replicas: PathBuf,
}

impl KernelCache {
    /// Refers to the cache in an agent's data directory.
    pub(crate) fn new(data: &Path) -> Self {
        Self { root: data.join(KERNELS_DIR), replicas: DataDirectory::at(data).replicas() }
    }

    /// Gives a new replica in `replica` its entry. Blocks.
    pub(super) fn provide(&self, replica: &Path, launch: &mut Launch) -> io::Result<()> {
        // An engine does not tell which user an image runs as, or where its home is.
        if launch.containers.iter().all(|plan| plan.engine.is_some()) {
            return Ok(());
        }
        muster_disk::create_private_dir(&self.root)?;
        let _lock = self.lock()?;
        let entry = self.root.join(id_of(launch)?);
        // The private root keeps others out. An image's user is not known yet.
        for part in PARTS {
            fs::create_dir_all(entry.join(part))?;
            fs::set_permissions(entry.join(part), Permissions::from_mode(0o777))?;
        }
        fs::set_permissions(&entry, Permissions::from_mode(0o755))?;
        File::open(&entry)?.touch(SystemTime::now())?;
        symlink(&entry, replica.join(LINK))?;
        if let Some(isolation) = &mut launch.isolation {
            isolation.confinement.paths.push(entry);
        }
        Ok(())
    }

    /// Keeps an entry from being evicted while a replica gets it.
    fn lock(&self) -> io::Result<LockedFile> {
        let root = File::open(&self.root)?;
        root.lock()?;
        Ok(LockedFile::new(root))
    }

    fn held(&self) -> io::Result<BTreeSet<String>> {
        let replicas = muster_disk::entries(&self.replicas)?.into_iter();
        let entries = replicas.filter_map(|replica| cache_of(&replica.path()));
        Ok(entries.filter_map(|entry| Some(entry.file_name()?.to_str()?.to_owned())).collect())
    }

    fn trash(&self) -> Trash {
        Trash::new(self.root.join(TRASH_DIR))
    }
}

impl Cache for KernelCache {
    fn usage(&self) -> u64 {
        match self.entries() {
            Ok(entries) => entries.iter().map(|entry| entry.size).sum(),
            Err(error) => {
                warn!(%error, "cannot measure the compiled kernels");
                0
            }
        }
    }

    fn entries(&self) -> io::Result<Vec<Entry>> {
        let held = self.held()?;
        let mut entries = Vec::new();
        for found in muster_disk::entries(&self.root)? {
            let id = found.file_name().to_string_lossy().into_owned();
            if id != TRASH_DIR {
                let size = size_of_entry(&found.path());
                let last_used = found.metadata()?.modified()?;
                entries.push(Entry { is_held: held.contains(&id), id, size, last_used });
            }
        }
        Ok(entries)
    }

    fn evict(&self, ids: &[String]) -> io::Result<()> {
        let lock = self.lock()?;
        let held = self.held()?;
        let mut discarded = Vec::new();
        for id in ids.iter().filter(|id| !held.contains(*id)) {
            discarded.extend(self.trash().take(&self.root.join(id))?);
        }
        drop(lock);
        discarded.into_iter().for_each(Discarded::delete);
        Ok(())
    }

    fn remove_leftovers(&self) {
        self.trash().leftovers().into_iter().for_each(Discarded::delete);
    }
}

/// Ends a replica's use of its entry, and brings the caches back within their budget.
pub(super) fn release(shared: &Shared, launch: &Launch) {
    let replica = shared.data.replica(&directory::name(&launch.spec));
    let Some(entry) = cache_of(&replica) else { return };
    if let Err(error) = fs::remove_file(replica.join(LINK)) {
        warn!(replica = %launch.spec.name, %error, "cannot release the compiled kernels");
    }
    if has_kernels(&entry) {
        let images = Arc::clone(&shared.images);
        shared.tasks.spawn(EVICTION, async move {
            tokio::task::spawn_blocking(move || images.enforce_budget()).await
        });
    }
}

fn id_of(launch: &Launch) -> io::Result<String> {
    let isolation = launch.isolation.as_ref();
    // A namespace that is created again has another group.
    let account = isolation.map(|it| (it.confinement.account.uid, it.namespace_group));
    let images = containers(&launch.spec.role.pod).zip(&launch.containers).map(|(spec, plan)| {
        let image = plan.image.as_ref().map(|image| (&image.layers, &image.user));
        (&spec.image, image, spec.security.user)
    });
    let key = (account, launch.spec.job.namespace.as_str(), images.collect::<BTreeSet<_>>());
    Ok(Digest::of(&serde_json::to_vec(&key)?).to_string().replace(':', "-"))
}

fn has_kernels(entry: &Path) -> bool {
    PARTS.iter().any(|part| fs::read_dir(entry.join(part)).is_ok_and(|mut it| it.next().is_some()))
}

/// Most jobs compile nothing, and their empty folders are not worth showing.
fn size_of_entry(entry: &Path) -> u64 {
    if has_kernels(entry) { muster_disk::usage(entry) } else { 0 }
}
