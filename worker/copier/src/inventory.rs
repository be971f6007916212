//! Lists the checkpoints on a gang's nodes and in its storage, for a coordinator that was restored
//! from a backup. Only manifests are read; the gang verifies the files before it resumes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::TryStreamExt as _;
use muster_model::copies::{Durability, Found, FoundCheckpoint};
use muster_model::{CheckpointId, Generation, Shards};
use serde::{Deserialize, Serialize};

use crate::copier::{Copier, retry, warn};
use crate::error::{Error, Result};
use crate::peers::Request;
use crate::shard::{Shard, list_shards};
use crate::store::{Source, Store};

const MAX_DESCRIPTION_BYTES: usize = 1 << 20;
const DESCRIPTION: &str = ".muster/description.json";
/// The part of the description that an upload has.
const UPLOADED_DESCRIPTION: &str = ".muster/writer";
/// Rank 0 compares its own training with this file in its folder.
const FOUND_DESCRIPTION: &str = ".found-description";

/// What the sources have of one checkpoint.
#[derive(Default)]
struct Parts {
    shards: BTreeMap<u32, Shards>,
    /// The number of shards that it was written with, if a source says so.
    count: Option<u32>,
    description: Option<Description>,
    uploaded: BTreeSet<u32>,
    pins: BTreeSet<String>,
}

#[derive(Default)]
struct Inventory {
    checkpoints: BTreeMap<CheckpointId, Parts>,
    last_generation: Generation,
}

#[derive(Serialize, Deserialize)]
struct Description {
    shards: u32,
    training: serde_json::Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    finished: Option<bool>,
}

impl Description {
    async fn read(source: &impl Source, id: CheckpointId) -> Result<Option<Self>> {
        for name in [DESCRIPTION, UPLOADED_DESCRIPTION] {
            if let Some(text) = read_text(source, &format!("{id}/{name}")).await? {
                return Ok(serde_json::from_str(&text).ok());
            }
        }
        Ok(None)
    }

    async fn write(&self, store: &Store, name: &str) -> Result<()> {
        store.write_bytes(name, serde_json::json!(self).to_string().into()).await
    }
}

impl Copier {
    /// Notes in an upload which training has written it.
    pub(crate) async fn upload_description(&self, storage: &Store, id: CheckpointId) -> Result<()> {
        let Some(description) = Description::read(&self.local, id).await? else { return Ok(()) };
        // The training may finish after its last upload.
        let description = Description { finished: None, ..description };
        description.write(storage, &format!("{id}/{UPLOADED_DESCRIPTION}")).await
    }

    /// Retries until every source has responded, because a silent one may have the newest.
    pub(crate) async fn report_inventory(&self) {
        if self.is_first() {
            let on_failure = |error| warn(format_args!("waiting to list the checkpoints: {error}"));
            let found = retry(async || Box::pin(self.take_inventory()).await, on_failure).await;
            self.report.send_modify(|report| report.found = Some(found));
        }
    }

    async fn take_inventory(&self) -> Result<Found> {
        let peers = self.find_peers(Request::Others).await?;
        let mut inventory = Inventory::default();
        inventory.add_names(&self.local.list("").await?);
        for peer in &peers {
            inventory.add_names(&peer.list("").await?);
        }

        if let Some(storage) = &self.storage {
            let names = storage.store.list("").await?;
            if names.is_empty() && self.order.borrow().copies.uploaded.is_some() {
                return Err(Error::EmptyStorage { location: storage.location.clone() });
            }
            inventory.add_names(&names);
        }

        for id in inventory.checkpoints.keys() {
            self.publish(*id).await;
        }
        inventory.read(&self.local).await?;
        for peer in &peers {
            inventory.read(peer).await?;
        }
        if let Some(storage) = &self.storage {
            inventory.read_storage(&storage.store).await?;
        }

        let mut newest_first = inventory.checkpoints.values().rev();
        if let Some(description) = newest_first.find_map(|parts| parts.description.as_ref()) {
            description.write(&self.local, FOUND_DESCRIPTION).await?;
        }
        Ok(inventory.to_found(self.setup.world_size.get()))
    }
}

impl Inventory {
    /// A checkpoint was committed if it has its final name anywhere.
    fn add_names(&mut self, names: &[String]) {
        for name in names {
            let staged = name.strip_prefix(".staging-");
            let Some(id) = CheckpointId::of_folder(staged.unwrap_or(name)) else { continue };
            self.last_generation = self.last_generation.max(id.generation);
            if staged.is_none() {
                self.checkpoints.entry(id).or_default();
            }
        }
        while self.checkpoints.len() > Found::MAX_CHECKPOINTS {
            self.checkpoints.pop_first();
        }
    }

    async fn read(&mut self, source: &impl Source) -> Result<()> {
        for (id, parts) in &mut self.checkpoints {
            let mut indices = list_shards(source, *id).await?;
            indices.retain(|index| !parts.shards.contains_key(index));
            for index in indices {
                if let Some(shard) = unless_damaged(Shard::read(source, *id, index).await)? {
                    parts.shards.insert(index, shard.summary());
                }
            }

            if parts.count.is_none() {
                parts.description = Description::read(source, *id).await?;
                parts.count = parts.description.as_ref().map(|description| description.shards);
            }

            let marks = source.list(&format!("{id}/.muster/pins")).await?;
            parts.pins.extend(marks.iter().filter_map(|it| Some(it.strip_suffix(".pin")?.into())));
        }
        Ok(())
    }

    /// An old upload has no description, but `latest.txt` names one that has all its shards.
    async fn read_storage(&mut self, storage: &Store) -> Result<()> {
        self.read(storage).await?;
        let latest = read_text(storage, "latest.txt").await?;
        let latest = latest.and_then(|name| CheckpointId::of_folder(name.trim()));
        for (id, parts) in &mut self.checkpoints {
            parts.uploaded = list_shards(storage, *id).await?;
            if latest == Some(*id) && parts.count.is_none() {
                parts.count = parts.uploaded.last().map(|last| last.saturating_add(1));
            }
        }
        Ok(())
    }

    fn to_found(&self, world_size: u32) -> Found {
        let all = || self.checkpoints.iter();
        let sizes: BTreeMap<Generation, u32> =
            all().filter_map(|(id, parts)| Some((id.generation, parts.count?))).collect();

        let mut checkpoints = Vec::new();
        for (id, parts) in all() {
            let count = parts.count.or(sizes.get(&id.generation).copied()).unwrap_or(world_size);
            let shards = if parts.shards.keys().copied().eq(0..count) {
                parts.shards.values().copied().fold(Shards::default(), Shards::plus)
            } else {
                Shards::unknown(count)
            };
            let is_uploaded = parts.uploaded.iter().copied().eq(0..count);
            let durability = if is_uploaded { Durability::Uploaded } else { Durability::Written };
            let pins = parts.pins.iter().cloned().collect();
            checkpoints.push(FoundCheckpoint { id: *id, shards, durability, pins });
        }
        Found { checkpoints, last_generation: self.last_generation }
    }
}

fn unless_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Damaged(_)) => Ok(None),
        other => other.map(Some),
    }
}

async fn read_text(source: &impl Source, name: &str) -> Result<Option<String>> {
    let Some(mut chunks) = unless_damaged(source.read(name).await)? else { return Ok(None) };
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.try_next().await?
        && bytes.len() < MAX_DESCRIPTION_BYTES
    {
        bytes.extend_from_slice(&chunk);
    }
    Ok(String::from_utf8(bytes).ok())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn an_interrupted_upload_does_not_pass_for_the_checkpoint_of_a_smaller_gang() {
        let folder = tempfile::tempdir().unwrap();
        for (name, shards) in [("step-00000001-g1", 3), ("step-00000002-g1", 2)] {
            let manifests = folder.path().join(name).join(".muster");
            fs::create_dir_all(&manifests).unwrap();
            for index in 0..shards {
                fs::write(manifests.join(format!("{index}.json")), "[]").unwrap();
            }
        }
        fs::write(folder.path().join("latest.txt"), "step-00000001-g1\n").unwrap();

        let storage = Store::Folder(folder.path().to_owned());
        let mut inventory = Inventory::default();
        inventory.add_names(&storage.list("").await.unwrap());
        inventory.add_names(&[".staging-step-00000003-g4".to_owned()]);
        inventory.read_storage(&storage).await.unwrap();

        let found = inventory.to_found(2);
        let [whole, partial] = &found.checkpoints[..] else { panic!("{found:?}") };
        assert_eq!((whole.shards.count, whole.durability), (3, Durability::Uploaded));
        assert!(!whole.shards.is_unknown());
        assert_eq!(partial.shards, Shards::unknown(3));
        assert_eq!(found.last_generation, Generation(4));
    }
}
