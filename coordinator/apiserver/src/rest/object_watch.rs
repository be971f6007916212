//! Watches of a resource for APIs other than the HTTP one.

use std::sync::Arc;

use muster_driver::DriverError;
use muster_kinds::Resource;
use tokio::sync::watch;

use super::cached::CachedObject;
use super::feed::Feed;

/// Maximum number of changes in one update.
const MAX_BATCH_CHANGES: usize = 64;

/// Follows the objects of a resource.
#[derive(Debug)]
pub struct ObjectWatch {
    feed: Arc<Feed>,
    resource: Resource,
    updates: watch::Receiver<u64>,
    /// The version up to which changes were delivered. `None` before the first snapshot.
    version: Option<u64>,
}

/// An update from an [`ObjectWatch`].
#[derive(Debug, Clone)]
pub enum ObjectUpdate {
    /// All current objects. Objects that are not listed have been deleted.
    Snapshot(Vec<CachedObject>),
    /// Creations, modifications and deletions, in order.
    Changes(Vec<ObjectChange>),
}

/// The creation, modification or deletion of an object.
#[derive(Debug, Clone)]
pub struct ObjectChange {
    /// The object, or its last version if it was deleted.
    pub object: CachedObject,
    pub is_deleted: bool,
}

impl ObjectWatch {
    /// Creates a watch whose first update is a snapshot.
    pub fn new(feed: Arc<Feed>, resource: Resource) -> Self {
        Self { updates: feed.updates(), feed, resource, version: None }
    }

    /// Waits for the next update.
    ///
    /// # Errors
    /// When this member is not the leader.
    pub async fn next(&mut self) -> Result<ObjectUpdate, DriverError> {
        loop {
            self.updates.borrow_and_update();
            let resource = self.resource;
            let version = self.version;
            let found = self.feed.read(|history| {
                let changes = version
                    .and_then(|after| history.since(resource, after, MAX_BATCH_CHANGES).ok());
                // A watcher whose version has expired starts over with a snapshot.
                changes.ok_or_else(|| {
                    let objects = history.list(resource, None).map(|(_, entry)| entry.object);
                    (objects.collect(), history.version())
                })
            });

            match found.await? {
                Ok((changes, reached)) => {
                    self.version = Some(reached);
                    if !changes.is_empty() {
                        let to_object_change = |change: Arc<super::history::Change>| ObjectChange {
                            object: change.object.clone(),
                            is_deleted: change.is_deleted,
                        };
                        return Ok(ObjectUpdate::Changes(
                            changes.into_iter().map(to_object_change).collect(),
                        ));
                    }
                }
                Err((objects, version)) => {
                    self.version = Some(version);
                    return Ok(ObjectUpdate::Snapshot(objects));
                }
            }

            // The sender lives as long as the feed.
            let _ = self.updates.changed().await;
        }
    }
}
