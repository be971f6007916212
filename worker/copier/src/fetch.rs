//! Assembles a complete checkpoint on this node: from its own disk, then from the other copiers,
//! then from the storage.

#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;

use muster_model::Shards;
use muster_model::copies::Committed;

use crate::copier::{Copier, retry, warn};
use crate::error::{Damage, Error, Result};
use crate::peers::Request;
use crate::shard::{IfExists, Shard, list_shards, read_manifests};
use crate::store::{Source, Store};

/// One attempt to find all shards of a checkpoint.
struct Search<'a> {
    checkpoint: Committed,
    local: &'a Store,
    /// The shards that this node still lacks, each with the damage that was last found in a copy of
    /// it.
    missing: BTreeMap<u32, Option<Damage>>,
    /// Why a source that might have them could not be read.
    source_error: Option<Error>,
}

impl Copier {
    /// Retries until the checkpoint is complete, or until every source has responded and none has
    /// an intact copy.
    pub(crate) async fn fetch(&self, checkpoint: Committed) -> Result<Shards, Damage> {
        let last_warning = RefCell::new(String::new());
        let attempt = async || match Box::pin(self.try_fetch(checkpoint)).await {
            Ok(()) => Ok(Ok(checkpoint.shards)),
            Err(Error::Damaged(damage)) => Ok(Err(damage)),
            Err(error) => {
                if last_warning.replace(error.to_string()) != error.to_string() {
                    warn(format_args!("waiting for checkpoint {}: {error}", checkpoint.id));
                }
                Err(error)
            }
        };
        retry(attempt, drop).await
    }

    /// Fetches the pinned checkpoints that this node lacks. The gang can resume without them, so
    /// each gets one attempt.
    pub(crate) async fn fetch_pinned(&self) {
        let pinned = self.order.borrow().pinned.clone();
        for checkpoint in pinned {
            if read_manifests(&self.local, checkpoint).await.is_err()
                && let Err(error) = Box::pin(self.try_fetch(checkpoint)).await
            {
                warn(format_args!(
                    "the pinned checkpoint {} is not on this node: {error}",
                    checkpoint.id
                ));
            }
        }
    }

    async fn try_fetch(&self, checkpoint: Committed) -> Result<()> {
        self.publish(checkpoint.id).await;
        let _lock = self.lock_folder().await;
        let mut search = Search::new(checkpoint, &self.local);
        search.check_local().await;
        if !search.missing.is_empty() {
            match self.find_peers(Request::Others).await {
                Ok(peers) => {
                    for peer in &peers {
                        search.fetch_from(peer).await;
                    }
                }
                Err(error) => search.source_error = Some(error),
            }
        }
        self.finish_from_storage(search).await?;
        if let Err(mismatch) = read_manifests(&self.local, checkpoint).await {
            // The committed digest is a sum and does not identify the wrong manifest, so all are
            // fetched again.
            match self.finish_from_storage(Search::new(checkpoint, &self.local)).await {
                Err(Error::Damaged(_)) => return Err(mismatch),
                other => other?,
            }
            read_manifests(&self.local, checkpoint).await?;
        }
        Ok(())
    }

    async fn finish_from_storage(&self, mut search: Search<'_>) -> Result<()> {
        let Some(storage) = &self.storage else {
            search.restore_empty_shards().await?;
            return search.finish();
        };
        search.fetch_from(&storage.store).await;
        let result = search.finish();
        let has_uploaded = self.order.borrow().copies.uploaded.is_some();
        // An empty mount point must not make the gang give up a checkpoint.
        if matches!(result, Err(Error::Damaged(_)))
            && has_uploaded
            && storage.store.list("").await?.is_empty()
        {
            return Err(Error::EmptyStorage { location: storage.location.clone() });
        }
        result
    }

    /// Keeps the replicas of a node from fetching the same files twice. Correctness does not depend
    /// on the lock.
    async fn lock_folder(&self) -> Option<File> {
        let folder = File::open(&self.setup.folder).ok()?;
        tokio::task::spawn_blocking(move || folder.lock().map(|()| folder)).await.ok()?.ok()
    }
}

impl<'a> Search<'a> {
    fn new(checkpoint: Committed, local: &'a Store) -> Self {
        let missing = (0..checkpoint.shards.count).map(|index| (index, None)).collect();
        Self { checkpoint, local, missing, source_error: None }
    }

    /// Marks the shards that are intact on this node as found.
    async fn check_local(&mut self) {
        for index in 0..self.checkpoint.shards.count {
            let Ok(shard) = Shard::read(self.local, self.checkpoint.id, index).await else {
                continue;
            };
            match shard.verify(self.local).await {
                Ok(()) => self.missing.remove(&index),
                Err(Error::Damaged(damage)) => self.missing.insert(index, Some(damage)),
                Err(error) => self.missing.insert(index, Some(Damage::Unreadable(error.into()))),
            };
        }
    }

    /// Copies the missing shards that a source has intact.
    async fn fetch_from(&mut self, source: &impl Source) {
        if !self.missing.is_empty()
            && let Err(error) = self.try_fetch_from(source).await
        {
            self.source_error = Some(error);
        }
    }

    async fn try_fetch_from(&mut self, source: &impl Source) -> Result<()> {
        let mut offered = list_shards(source, self.checkpoint.id).await?;
        offered.retain(|index| self.missing.contains_key(index));
        for index in offered {
            let copy = async {
                let shard = Shard::read(source, self.checkpoint.id, index).await?;
                shard.copy(source, self.local, IfExists::Repair).await
            };
            match copy.await {
                Ok(()) => self.missing.remove(&index),
                Err(Error::Damaged(damage)) => self.missing.insert(index, Some(damage)),
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }

    /// Recreates the missing shards if the committed digest shows that they have no files, as when
    /// only rank 0 writes.
    async fn restore_empty_shards(&mut self) -> Result<()> {
        if self.missing.is_empty() {
            return Ok(());
        }
        let id = self.checkpoint.id;
        let mut empty = Vec::new();
        let mut total = Shards::default();
        for index in 0..self.checkpoint.shards.count {
            if self.missing.contains_key(&index) {
                let shard = Shard::empty(id, index);
                total = total.plus(shard.summary());
                empty.push(shard);
            } else {
                total = total.plus(Shard::read(self.local, id, index).await?.summary());
            }
        }
        if total == self.checkpoint.shards {
            for shard in empty {
                shard.copy(self.local, self.local, IfExists::Overwrite).await?;
            }
            self.missing.clear();
        }
        Ok(())
    }

    /// Returns the outcome. A missing shard counts as damage only if every source has responded.
    fn finish(mut self) -> Result<()> {
        let Some((shard, damage)) = self.missing.pop_first() else { return Ok(()) };
        Err(self.source_error.unwrap_or(damage.unwrap_or(Damage::LostShard { shard }).into()))
    }
}
