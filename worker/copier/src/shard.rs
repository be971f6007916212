//! Reads, verifies and copies shards.
//!
//! Every file is checked against its manifest while it is transferred, and the manifest is written
//! last. A store that has the manifest has therefore received the whole shard.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use muster_model::copies::Committed;
use muster_model::{CheckpointId, Shards};
use ring::digest::{Context, SHA256, digest};
use serde::Deserialize;

use crate::error::{Damage, Error, Result};
use crate::store::{Chunks, Source, Store};

/// How many files of a shard, or manifests, are transferred at a time.
const MAX_CONCURRENT_FILES: usize = 4;
const MAX_MANIFEST_BYTES: usize = 256 << 20;

/// A file, as a manifest describes it.
#[derive(Debug, Deserialize)]
struct FileEntry {
    name: String,
    size: u64,
    sha256: String,
}

/// The files that one process has written into a checkpoint.
#[derive(Debug)]
pub(crate) struct Shard {
    checkpoint: CheckpointId,
    index: u32,
    /// The manifest's exact bytes, from which the committed digest is computed.
    manifest: Bytes,
    files: Vec<FileEntry>,
}

/// What a copy does with a file that the target already has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfExists {
    /// Replace it without reading it.
    Overwrite,
    /// Keep it if it is intact, and replace it otherwise.
    Repair,
    /// Fail if it differs, because it then belongs to another shard.
    Protect,
}

/// Reads a whole checkpoint from a folder or an S3 URI, and compares it with what was committed.
pub async fn verify(location: &str, checkpoint: Committed) -> Result<()> {
    let store = Store::open(location, muster_buckets::Location::for_process)?;
    for shard in read_manifests(&store, checkpoint).await? {
        shard.verify(&store).await?;
    }
    Ok(())
}

/// Whether a relative path stays within the folder that it is joined to.
pub(crate) fn is_safe_path(name: &str) -> bool {
    Path::new(name).components().all(|part| matches!(part, Component::Normal(_)))
}

/// Returns the indices of the shards whose manifests a source has.
pub(crate) async fn list_shards(source: &impl Source, id: CheckpointId) -> Result<BTreeSet<u32>> {
    let names = source.list(&format!("{id}/.muster")).await?;
    Ok(names.iter().filter_map(|name| name.strip_suffix(".json")?.parse().ok()).collect())
}

/// Reads all manifests of a checkpoint. Fails if they are not the committed ones, or disagree about
/// a file.
pub(crate) async fn read_manifests(
    source: &impl Source,
    checkpoint: Committed,
) -> Result<Vec<Shard>> {
    let reads = stream::iter(0..checkpoint.shards.count)
        .map(|index| Shard::read(source, checkpoint.id, index));
    let shards: Vec<Shard> = reads.buffered(MAX_CONCURRENT_FILES).try_collect().await?;
    if shards.iter().map(Shard::summary).fold(Shards::default(), Shards::plus) != checkpoint.shards
    {
        return Err(Damage::ManifestMismatch.into());
    }
    let mut checksums = BTreeMap::new();
    for file in shards.iter().flat_map(|shard| &shard.files) {
        if checksums.insert(&file.name, &file.sha256).is_some_and(|other| *other != file.sha256) {
            return Err(file.conflict());
        }
    }
    Ok(shards)
}

/// Copies those of the given shards that the target lacks. Returns the summary of all given shards.
pub(crate) async fn copy_missing(
    from: &impl Source,
    to: &Store,
    id: CheckpointId,
    indices: &[u32],
    if_exists: IfExists,
) -> Result<Shards> {
    let mut total = Shards::default();
    for index in indices {
        let shard = Shard::read(from, id, *index).await?;
        match Shard::read(to, id, *index).await {
            Ok(existing) if existing.manifest == shard.manifest => {}
            Ok(_) | Err(Error::Damaged(_)) => shard.copy(from, to, if_exists).await?,
            Err(error) => return Err(error),
        }
        total = total.plus(shard.summary());
    }
    Ok(total)
}

fn manifest_path(checkpoint: CheckpointId, index: u32) -> String {
    format!("{checkpoint}/.muster/{index}.json")
}

impl Shard {
    /// Returns the shard of a process that has written nothing.
    pub(crate) fn empty(checkpoint: CheckpointId, index: u32) -> Self {
        Self { checkpoint, index, manifest: Bytes::from_static(b"[]"), files: Vec::new() }
    }

    /// Reads the shard's manifest.
    pub(crate) async fn read(
        source: &impl Source,
        checkpoint: CheckpointId,
        index: u32,
    ) -> Result<Self> {
        let mut chunks = source.read(&manifest_path(checkpoint, index)).await?;
        let mut manifest = Vec::new();
        while let Some(chunk) = chunks.try_next().await?
            && manifest.len() < MAX_MANIFEST_BYTES
        {
            manifest.extend_from_slice(&chunk);
        }
        match serde_json::from_slice::<Vec<FileEntry>>(&manifest) {
            Ok(files) if files.iter().all(|file| is_safe_path(&file.name)) => {
                Ok(Self { checkpoint, index, manifest: manifest.into(), files })
            }
            _ => Err(Damage::InvalidManifest { shard: index }.into()),
        }
    }

    /// Returns the size and digest with which the process acknowledged this shard.
    pub(crate) fn summary(&self) -> Shards {
        let hash = digest(&SHA256, &self.manifest);
        let prefix = *hash.as_ref().first_chunk().expect("a SHA-256 has 32 bytes");
        let bytes = self.files.iter().map(|file| file.size).fold(0, u64::saturating_add);
        Shards { count: 1, bytes, digest: u64::from_be_bytes(prefix) }
    }

    fn path(&self, file: &FileEntry) -> String {
        format!("{}/{}", self.checkpoint, file.name)
    }

    pub(crate) async fn verify(&self, source: &impl Source) -> Result<()> {
        for file in &self.files {
            file.verify(source.read(&self.path(file)).await?).await?;
        }
        Ok(())
    }

    pub(crate) async fn copy(
        &self,
        from: &impl Source,
        to: &Store,
        if_exists: IfExists,
    ) -> Result<()> {
        let copies = stream::iter(&self.files).map(|file| async move {
            let path = self.path(file);
            if if_exists != IfExists::Overwrite
                && let Ok(existing) = to.read(&path).await
            {
                match file.verify(existing).await {
                    Err(_) if if_exists == IfExists::Repair => {}
                    Err(Error::Damaged(_)) => return Err(file.conflict()),
                    other => return other,
                }
            }
            to.write(&path, file.size, file.verifying(from.read(&path).await?)).await
        });
        copies.buffer_unordered(MAX_CONCURRENT_FILES).try_collect::<()>().await?;
        to.write_bytes(&manifest_path(self.checkpoint, self.index), self.manifest.clone()).await
    }
}

impl FileEntry {
    /// Passes the chunks through, and ends the stream with an error if their checksum is not this
    /// file's.
    fn verifying<'a>(&'a self, chunks: Chunks<'a>) -> Chunks<'a> {
        let start = (chunks, Context::new(&SHA256));
        let verified = stream::try_unfold(start, move |(mut chunks, mut hash)| async move {
            if let Some(chunk) = chunks.try_next().await? {
                hash.update(&chunk);
                return Ok(Some((chunk, (chunks, hash))));
            }
            if hex::encode(hash.finish()) == self.sha256 {
                return Ok(None);
            }
            Err(Error::from(Damage::ChecksumMismatch { name: self.name.clone() }))
        });
        verified.boxed_local()
    }

    async fn verify(&self, chunks: Chunks<'_>) -> Result<()> {
        self.verifying(chunks).map_ok(drop).try_collect().await
    }

    fn conflict(&self) -> Error {
        Damage::ConflictingFile { name: self.name.clone() }.into()
    }
}
