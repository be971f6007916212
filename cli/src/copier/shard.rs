//! Shards on their way. Every file is compared with its manifest while it passes, and the manifest is written last: who has
//! the manifest has got the whole shard.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use muster_folders::Digest;
use muster_model::copies::Committed;
use muster_model::{CheckpointId, Shards};
use ring::digest::{Context, SHA256, digest};
use serde::Deserialize;

use super::store::{Error, Pieces, Result, Source, Store};

/// So many files of a shard, or manifests, travel at a time.
const AT_A_TIME: usize = 4;
const LONGEST_MANIFEST: usize = 256 << 20;

/// An entry of a manifest.
#[derive(Debug, Deserialize)]
pub(super) struct File {
    name: String,
    size: u64,
    sha256: String,
}

/// A shard's manifest.
#[derive(Debug)]
pub(super) struct Shard {
    checkpoint: CheckpointId,
    number: u32,
    text: Bytes,
    files: Vec<File>,
}

/// What to do about a file that the target may have already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    /// Do not look.
    Overwrite,
    /// Keep it if it is whole.
    Repair,
    /// Fail unless it is the same: it is that of another shard.
    Protect,
}

fn manifest(checkpoint: CheckpointId, number: u32) -> String {
    format!("{checkpoint}/.muster/{number}.json")
}

/// Whether a name stays within the folder that it is joined to.
pub(super) fn is_within(name: &str) -> bool {
    Path::new(name).components().all(|part| matches!(part, Component::Normal(_)))
}

/// The shards that a source has.
pub(super) async fn held(source: &impl Source, id: CheckpointId) -> Result<BTreeSet<u32>> {
    let names = source.list(&format!("{id}/.muster")).await?;
    Ok(names.iter().filter_map(|name| name.strip_suffix(".json")?.parse().ok()).collect())
}

/// All manifests of a checkpoint, if they are those that were committed and fit into one folder.
pub(super) async fn manifests(source: &impl Source, what: Committed) -> Result<Vec<Shard>> {
    let all = stream::iter(0..what.shards.count).map(|one| Shard::read(source, what.id, one));
    let all: Vec<Shard> = all.buffered(AT_A_TIME).try_collect().await?;
    if all.iter().map(Shard::sum).fold(Shards::default(), Shards::plus) != what.shards {
        return Err(Error::Damaged("its manifests are not those that were acknowledged".into()));
    }
    let mut seen = BTreeMap::new();
    for file in all.iter().flat_map(|shard| &shard.files) {
        if seen.insert(&file.name, &file.sha256).is_some_and(|other| *other != file.sha256) {
            return Err(file.conflict());
        }
    }
    Ok(all)
}

/// Reads all of a checkpoint.
pub(crate) async fn verify(source: &impl Source, what: Committed) -> Result<()> {
    for shard in manifests(source, what).await? {
        shard.verify(source).await?;
    }
    Ok(())
}

impl Shard {
    pub(super) async fn read(
        source: &impl Source,
        checkpoint: CheckpointId,
        number: u32,
    ) -> Result<Self> {
        let mut pieces = source.read(&manifest(checkpoint, number)).await?;
        let mut text = Vec::new();
        while let Some(piece) = pieces.try_next().await?.filter(|_| text.len() < LONGEST_MANIFEST) {
            text.extend_from_slice(&piece);
        }
        match serde_json::from_slice::<Vec<File>>(&text) {
            Ok(files) if files.iter().all(|file| is_within(&file.name)) => {
                Ok(Self { checkpoint, number, text: text.into(), files })
            }
            _ => Err(Error::Damaged(format!("the manifest of shard {number} cannot be read"))),
        }
    }

    /// As it is acknowledged.
    pub(super) fn sum(&self) -> Shards {
        let first = *digest(&SHA256, &self.text).as_ref().first_chunk().expect("it has 32 bytes");
        let bytes = self.files.iter().map(|file| file.size).fold(0, u64::saturating_add);
        Shards { count: 1, bytes, digest: u64::from_be_bytes(first) }
    }

    fn path(&self, file: &File) -> String {
        format!("{}/{}", self.checkpoint, file.name)
    }

    pub(super) async fn verify(&self, source: &impl Source) -> Result<()> {
        for file in &self.files {
            file.verify(source.read(&self.path(file)).await?).await?;
        }
        Ok(())
    }

    pub(super) async fn copy(
        &self,
        from: &impl Source,
        to: &Store,
        existing: Existing,
    ) -> Result<()> {
        let copies = stream::iter(&self.files).map(|file| async move {
            let path = self.path(file);
            if existing != Existing::Overwrite
                && let Ok(there) = to.read(&path).await
            {
                match file.verify(there).await {
                    Err(_) if existing == Existing::Repair => {}
                    Err(Error::Damaged(_)) => return Err(file.conflict()),
                    other => return other,
                }
            }
            to.write(&path, file.size, file.checked(from.read(&path).await?)).await
        });
        copies.buffer_unordered(AT_A_TIME).try_collect::<()>().await?;
        to.write_bytes(&manifest(self.checkpoint, self.number), self.text.clone()).await
    }
}

/// Copies those of some shards that the target lacks, and answers the sum of all of them.
pub(super) async fn copy_lacking(
    from: &impl Source,
    to: &Store,
    id: CheckpointId,
    numbers: &[u32],
    existing: Existing,
) -> Result<Shards> {
    let mut sum = Shards::default();
    for number in numbers {
        let shard = Shard::read(from, id, *number).await?;
        match Shard::read(to, id, *number).await {
            Ok(there) if there.text == shard.text => {}
            Ok(_) | Err(Error::Damaged(_)) => shard.copy(from, to, existing).await?,
            Err(error) => return Err(error),
        }
        sum = sum.plus(shard.sum());
    }
    Ok(sum)
}

impl File {
    /// The same pieces, with an error in place of their end unless they are this file.
    fn checked<'a>(&'a self, pieces: Pieces<'a>) -> Pieces<'a> {
        let start = (pieces, Context::new(&SHA256));
        let checked = stream::try_unfold(start, move |(mut pieces, mut hash)| async move {
            if let Some(piece) = pieces.try_next().await? {
                hash.update(&piece);
                return Ok(Some((piece, (pieces, hash))));
            }
            match Digest::from_bytes(hash.finish().as_ref()) {
                Some(found) if found.digits() == self.sha256 => Ok(None),
                _ => Err(Error::Damaged(format!("{} has changed", self.name))),
            }
        });
        checked.boxed_local()
    }

    async fn verify(&self, pieces: Pieces<'_>) -> Result<()> {
        self.checked(pieces).map_ok(drop).try_collect().await
    }

    fn conflict(&self) -> Error {
        let advice = "write it in one rank only, or put the rank in its name";
        Error::Damaged(format!("two ranks have written {}; {advice}", self.name))
    }
}
