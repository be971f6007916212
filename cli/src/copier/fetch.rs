//! Makes a checkpoint whole on this node: from its own disk, from the other copiers, and then from the storage.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;

use muster_model::Shards;
use muster_model::copies::Committed;

use super::peers::Request;
use super::shard::{Existing, Shard, held, manifests};
use super::store::{Error, Result, Source, Store};
use super::{Copier, retry};
use crate::output::say;

/// One attempt.
struct Search<'a> {
    what: Committed,
    local: &'a Store,
    /// The shards that are not here yet, each with the damage that was last seen.
    lacking: BTreeMap<u32, Option<Error>>,
    /// Why a source that might have them could not be asked.
    obstacle: Option<Error>,
}

impl Copier {
    /// Fails only when every source has answered.
    pub(super) async fn fetch(&self, what: Committed) -> std::result::Result<Shards, String> {
        let told = RefCell::new(String::new());
        let attempt = async || match Box::pin(self.gather(what)).await {
            Ok(()) => Ok(Ok(what.shards)),
            Err(Error::Damaged(why)) => Ok(Err(why)),
            Err(error) => {
                if told.replace(error.to_string()) != error.to_string() {
                    say(format!("muster: waiting for checkpoint {}: {error}", what.id));
                }
                Err(error)
            }
        };
        retry(attempt, drop).await
    }

    async fn gather(&self, what: Committed) -> Result<()> {
        self.publish(what.id).await;
        let _turn = self.take_turn().await;
        let mut search = Search::new(what, &self.local);
        search.look_here().await;
        if !search.lacking.is_empty() {
            match self.peers(Request::Others).await {
                Ok(peers) => {
                    for peer in &peers {
                        search.take_from(peer).await;
                    }
                }
                Err(error) => search.obstacle = Some(error),
            }
        }
        self.complete(search).await?;
        if let Err(damage) = manifests(&self.local, what).await {
            // The sum does not say which manifest is wrong.
            match self.complete(Search::new(what, &self.local)).await {
                Err(Error::Damaged(_)) => return Err(damage),
                other => other?,
            }
            manifests(&self.local, what).await?;
        }
        Ok(())
    }

    /// Takes the rest from the storage.
    async fn complete(&self, mut search: Search<'_>) -> Result<()> {
        search.take_from(&self.storage).await;
        let Some((number, damage)) = search.lacking.pop_first() else { return Ok(()) };
        if let Some(obstacle) = search.obstacle {
            return Err(obstacle);
        }
        let has_uploaded = self.order.borrow().copies.uploaded.is_some();
        if has_uploaded && self.storage.list("").await?.is_empty() {
            let why = format!("{} is empty; is it mounted?", self.setup.upload);
            return Err(Error::Unavailable(why));
        }
        let lost = format!("shard {number} is on no node of the gang, and not in the storage");
        Err(damage.unwrap_or(Error::Damaged(lost)))
    }

    /// Keeps the replicas of a node from fetching the same files. Nothing else depends on the lock.
    async fn take_turn(&self) -> Option<File> {
        let folder = File::open(&self.setup.folder).ok()?;
        tokio::task::spawn_blocking(move || folder.lock().map(|()| folder)).await.ok()?.ok()
    }
}

impl<'a> Search<'a> {
    fn new(what: Committed, local: &'a Store) -> Self {
        let lacking = (0..what.shards.count).map(|number| (number, None)).collect();
        Self { what, local, lacking, obstacle: None }
    }

    async fn look_here(&mut self) {
        for number in 0..self.what.shards.count {
            if let Ok(shard) = Shard::read(self.local, self.what.id, number).await {
                match shard.verify(self.local).await {
                    Ok(()) => self.lacking.remove(&number),
                    Err(why) => self.lacking.insert(number, Some(Error::Damaged(why.to_string()))),
                };
            }
        }
    }

    async fn take_from(&mut self, source: &impl Source) {
        if !self.lacking.is_empty()
            && let Err(error) = self.copy_from(source).await
        {
            self.obstacle = Some(error);
        }
    }

    async fn copy_from(&mut self, source: &impl Source) -> Result<()> {
        let mut offered = held(source, self.what.id).await?;
        offered.retain(|number| self.lacking.contains_key(number));
        for number in offered {
            let copied = async {
                let shard = Shard::read(source, self.what.id, number).await?;
                shard.copy(source, self.local, Existing::Repair).await
            };
            match copied.await {
                Ok(()) => self.lacking.remove(&number),
                Err(damage @ Error::Damaged(_)) => self.lacking.insert(number, Some(damage)),
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }
}
