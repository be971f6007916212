//! Listing and pruning the images in the store.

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
use crate::lock::{LockMode, try_lock};
use crate::store::{ImageRecord, NameRecord, Store};

/// An image in the store.
#[derive(Debug, Clone)]
pub struct StoredImage {
    /// The digest of its manifest.
    pub digest: Digest,
    /// The references that resolved to this image when they were last pulled.
    pub names: Vec<String>,
    /// The size of its layers on disk in bytes, including layers shared with other images.
    pub size: u64,
    pub last_used: SystemTime,
    /// Whether a process holds the image's lock.
    pub in_use: bool,
}

/// The result of pruning the store.
#[derive(Debug, Clone, Default)]
pub struct Pruned {
    /// The removed images.
    pub images: Vec<Digest>,
    /// The bytes freed on disk.
    pub bytes: u64,
}

impl Store {
    /// Returns the stored images, least recently used first. Blocks.
    pub fn list(&self) -> Result<Vec<StoredImage>, Error> {
        let names: Vec<NameRecord> = self.read_records("names");
        let mut images = Vec::new();
        for record in self.read_records::<ImageRecord>("images") {
            let lock = self.lock_file(&record.digest.short());
            let modified = fs::metadata(&lock).and_then(|lock| lock.modified());
            let layers = record.layers.iter().filter_map(|id| Layer::read(&self.layer_folder(id)));
            let size = layers.map(|layer| layer.size).sum();
            let image_names = names.iter().filter(|name| name.digest == record.digest);
            images.push(StoredImage {
                names: image_names.map(|name| name.name.clone()).collect(),
                size,
                last_used: modified.unwrap_or(SystemTime::UNIX_EPOCH),
                in_use: try_lock(&lock, LockMode::Exclusive)?.is_none(),
                digest: record.digest,
            });
        }
        images.sort_by_key(|image| image.last_used);
        Ok(images)
    }

    /// Removes the images that nobody has used for `unused_for`, and all data that belongs to no
    /// image. Blocks.
    pub fn prune(&self, unused_for: Duration) -> Result<Pruned, Error> {
        self.remove_leftovers();
        let before = self.usage();
        let is_recent =
            |image: &StoredImage| image.last_used.elapsed().is_ok_and(|age| age < unused_for);
        let stale = self.list()?.into_iter().filter(|image| !is_recent(image));
        let images = self.remove(stale.map(|image| image.digest).collect())?;
        Ok(Pruned { images, bytes: before.saturating_sub(self.usage()) })
    }

    /// Removes those of the images that are not in use, and returns them.
    fn remove(&self, images: Vec<Digest>) -> Result<Vec<Digest>, Error> {
        let mut removed = Vec::new();
        for digest in images {
            if let Some(_lock) = try_lock(&self.lock_file(&digest.short()), LockMode::Exclusive)? {
                let record = self.record_file(&digest);
                self.trash().discard(&record).map_err(Error::io("delete", &record))?;
                removed.push(digest);
            }
        }
        self.remove_unreferenced()?;
        Ok(removed)
    }

    /// Removes layers that belong to no image, and names whose image no longer exists.
    fn remove_unreferenced(&self) -> Result<(), Error> {
        let parts = self.root.join("parts");
        let ids = file_names(&self.root.join("layers")).into_iter().chain(file_names(&parts));
        let Some(used) = self.used_layers()? else { return Ok(()) };
        let mut unused = Vec::new();
        for id in ids.filter(|id| !used.contains(id)) {
            // A pull holds the locks of its layers until the image's record is written.
            if let Some(lock) = try_lock(&self.lock_file(&id), LockMode::Exclusive)? {
                unused.push((id, lock));
            }
        }
        // A pull may have written its record before the locks were taken, so check again.
        let Some(used) = self.used_layers()? else { return Ok(()) };
        for (id, _lock) in unused.into_iter().filter(|(id, _)| !used.contains(id)) {
            for path in [self.layer_folder(&id), parts.join(&id)] {
                self.trash().discard(&path).map_err(Error::io("move away", &path))?;
            }
        }
        for id in file_names(&self.root.join("names")) {
            let file = self.root.join("names").join(id);
            let name: Option<NameRecord> = json::read(&file);
            if name.is_some_and(|name| !self.record_file(&name.digest).exists()) {
                let _ = fs::remove_file(&file);
            }
        }
        Ok(())
    }

    /// Returns `None` while an image is in use whose layers are unknown. An unused image with an
    /// unreadable record is pulled again when it is needed.
    fn used_layers(&self) -> Result<Option<HashSet<String>>, Error> {
        let records = muster_disk::entries(&self.root.join("images"));
        let mut used = HashSet::new();
        for entry in records.map_err(Error::io("prune", &self.root))? {
            let path = entry.path();
            if let Some(record) = json::read::<ImageRecord>(&path) {
                used.extend(record.layers);
            } else if let Some(id) = entry.file_name().to_string_lossy().strip_suffix(".json")
                && try_lock(&self.lock_file(id), LockMode::Exclusive)?.is_none()
            {
                tracing::warn!(path = %path.display(), "no layers are deleted, because the record \
                    of an image in use is unreadable");
                return Ok(None);
            }
        }
        Ok(Some(used))
    }

    fn read_records<T: serde::de::DeserializeOwned>(&self, folder: &str) -> Vec<T> {
        let folder = self.root.join(folder);
        file_names(&folder).into_iter().filter_map(|name| json::read(&folder.join(name))).collect()
    }
}

impl Cache for Store {
    /// The size of all layers, including those that are being downloaded.
    fn usage(&self) -> u64 {
        let layers = file_names(&self.root.join("layers"));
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
            let record =
                digest.and_then(|digest| json::read::<ImageRecord>(&self.record_file(&digest)));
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
        self.remove_expired_downloads();
        self.trash().leftovers().into_iter().for_each(Discarded::delete);
    }
}

fn file_names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}
