//! What lies in the store, and how it is kept within a limit.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use muster_blobs::Digest;
use muster_disk::{Cache, Discarded, Entry, assign_shared_sizes};

use crate::error::Error;
use crate::json;
use crate::layer::Layer;
use crate::lock::{Hold, try_lock};
use crate::store::{Name, Record, Store};

/// An image in the store.
#[derive(Debug, Clone)]
pub struct Stored {
    /// The digest of its manifest.
    pub digest: Digest,
    /// What was pulled that meant it, and does still.
    pub names: Vec<String>,
    /// Bytes on disk of its layers, also of those that it shares.
    pub size: u64,
    /// When it was handed out last.
    pub last_used: SystemTime,
    /// Whether somebody holds it.
    pub in_use: bool,
}

/// What was removed.
#[derive(Debug, Clone, Default)]
pub struct Pruned {
    /// The images.
    pub images: Vec<Digest>,
    /// Bytes on disk.
    pub bytes: u64,
}

impl Store {
    /// The images that are there, the least recently used first. Blocks.
    pub fn list(&self) -> Result<Vec<Stored>, Error> {
        let names: Vec<Name> = self.all("names");
        let mut images = Vec::new();
        for record in self.all::<Record>("images") {
            let lock = self.lock_file(&record.digest.short());
            let modified = fs::metadata(&lock).and_then(|lock| lock.modified());
            let layers = record.layers.iter().filter_map(|id| Layer::read(&self.layer_folder(id)));
            let size = layers.map(|layer| layer.size).sum();
            let own = names.iter().filter(|name| name.digest == record.digest);
            images.push(Stored {
                names: own.map(|name| name.name.clone()).collect(),
                size,
                last_used: modified.unwrap_or(SystemTime::UNIX_EPOCH),
                in_use: try_lock(&lock, Hold::Alone)?.is_none(),
                digest: record.digest,
            });
        }
        images.sort_by_key(|image| image.last_used);
        Ok(images)
    }

    /// Removes the images that nobody has used for `unused_for`, and all data that belongs to no image. Blocks.
    pub fn prune(&self, unused_for: Duration) -> Result<Pruned, Error> {
        self.remove_leftovers();
        let before = self.usage();
        let is_recent =
            |image: &Stored| image.last_used.elapsed().is_ok_and(|age| age < unused_for);
        let stale = self.list()?.into_iter().filter(|image| !is_recent(image));
        let images = self.remove(stale.map(|image| image.digest).collect())?;
        Ok(Pruned { images, bytes: before.saturating_sub(self.usage()) })
    }

    /// Removes those of the images that are not in use, and returns them.
    fn remove(&self, images: Vec<Digest>) -> Result<Vec<Digest>, Error> {
        let mut removed = Vec::new();
        for digest in images {
            if let Some(_lock) = try_lock(&self.lock_file(&digest.short()), Hold::Alone)? {
                let record = self.record_file(&digest);
                self.trash().discard(&record).map_err(Error::io("delete", &record))?;
                removed.push(digest);
            }
        }
        self.sweep()?;
        Ok(removed)
    }

    /// Removes layers that belong to no image, and names that mean none.
    fn sweep(&self) -> Result<(), Error> {
        let parts = self.root.join("parts");
        let ids = entries(&self.root.join("layers")).into_iter().chain(entries(&parts));
        let used = self.used_layers();
        let mut free = Vec::new();
        for id in ids.filter(|id| !used.contains(id)) {
            // A pull holds its layers until the image is noted.
            if let Some(lock) = try_lock(&self.lock_file(&id), Hold::Alone)? {
                free.push((id, lock));
            }
        }
        // Such an image may have been noted before we had the locks.
        let used = self.used_layers();
        for (id, _lock) in free.into_iter().filter(|(id, _)| !used.contains(id)) {
            for path in [self.layer_folder(&id), parts.join(&id)] {
                self.trash().discard(&path).map_err(Error::io("move away", &path))?;
            }
        }
        for id in entries(&self.root.join("names")) {
            let file = self.root.join("names").join(id);
            let name: Option<Name> = json::read(&file);
            if name.is_some_and(|name| !self.record_file(&name.digest).exists()) {
                let _ = fs::remove_file(&file);
            }
        }
        Ok(())
    }

    fn used_layers(&self) -> HashSet<String> {
        self.all::<Record>("images").into_iter().flat_map(|record| record.layers).collect()
    }

    fn all<T: serde::de::DeserializeOwned>(&self, folder: &str) -> Vec<T> {
        let folder = self.root.join(folder);
        entries(&folder).into_iter().filter_map(|name| json::read(&folder.join(name))).collect()
    }
}

impl Cache for Store {
    /// The size of all layers, including those that are being downloaded.
    fn usage(&self) -> u64 {
        let layers = entries(&self.root.join("layers"));
        let layers = layers.iter().filter_map(|id| Layer::read(&self.layer_folder(id)));
        let downloads =
            ["parts", "recent"].map(|folder| muster_disk::usage(&self.root.join(folder)));
        layers.map(|layer| layer.size).chain(downloads).sum()
    }

    fn entries(&self) -> io::Result<Vec<Entry>> {
        let images = self.list().map_err(io::Error::other)?.into_iter().map(|image| Entry {
            id: image.digest.to_string(),
            size: image.size,
            last_used: image.last_used,
            is_held: image.in_use,
        });
        let mut images: Vec<Entry> = images.collect();
        assign_shared_sizes(&mut images, |image| {
            let digest = image.id.parse().ok();
            let record = digest.and_then(|digest| json::read::<Record>(&self.record_file(&digest)));
            let layers = record.into_iter().flat_map(|record| record.layers);
            let sized = layers.filter_map(|id| {
                Layer::read(&self.layer_folder(&id)).map(|layer| (id, layer.size))
            });
            sized.collect()
        });
        Ok(images)
    }

    fn evict(&self, ids: &[String]) -> io::Result<()> {
        let images = ids.iter().filter_map(|id| id.parse().ok()).collect();
        self.remove(images).map(drop).map_err(io::Error::other)
    }

    fn remove_leftovers(&self) {
        self.forget_recent();
        self.trash().leftovers().into_iter().for_each(Discarded::delete);
    }
}

fn entries(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}
