use std::fs;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use muster_model::{CheckpointId, Generation, TrainingStep};
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::error::WireError;
use crate::shard::copy_missing;
use crate::store::Chunks;

const ID: CheckpointId = CheckpointId::new(Generation(1), TrainingStep(5));
/// A search looks only at the number of shards.
const CHECKPOINT: Committed =
    Committed { id: ID, shards: Shards { count: 2, bytes: 0, digest: 0 } };

/// A peer or a storage in memory.
#[derive(Default)]
struct FakeSource {
    files: BTreeMap<String, Bytes>,
    is_unreachable: bool,
    /// The transfer of this file breaks off before its end.
    breaks_in: Option<String>,
    reads: RefCell<Vec<String>>,
}

impl FakeSource {
    /// Shard `n` consists of the file `n.bin`.
    fn with_shards(shards: &[u32]) -> Self {
        shards.iter().fold(Self::default(), |source, index| {
            source.with_shard(*index, &format!("{index}.bin"), &format!("weights {index}"))
        })
    }

    fn with_shard(self, index: u32, name: &str, content: &str) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, content.as_bytes());
        let manifest =
            json!([{"name": name, "size": content.len(), "sha256": hex::encode(digest)}]);
        self.with_file(&format!(".muster/{index}.json"), &manifest.to_string())
            .with_file(name, content)
    }

    fn with_file(mut self, name: &str, content: &str) -> Self {
        self.files.insert(format!("{ID}/{name}"), content.to_owned().into());
        self
    }

    fn unreachable() -> Self {
        Self { is_unreachable: true, ..Self::default() }
    }
}

impl Source for FakeSource {
    async fn list(&self, folder: &str) -> Result<Vec<String>> {
        if self.is_unreachable {
            return Err(Error::ConnectionClosed);
        }
        let prefix = format!("{folder}/");
        Ok(self.files.keys().filter_map(|name| Some(name.strip_prefix(&prefix)?.into())).collect())
    }

    async fn read(&self, name: &str) -> Result<Chunks<'static>> {
        self.reads.borrow_mut().push(name.to_owned());
        let content = self.files.get(name).ok_or(Damage::MissingFile { name: name.into() })?;
        let mut chunks: Vec<_> = content.chunks(4).map(|chunk| Ok(chunk.to_vec().into())).collect();
        if self.breaks_in.as_deref() == Some(name) {
            chunks[1] = Err(Error::ConnectionClosed);
        }
        Ok(stream::iter(chunks).boxed_local())
    }
}

/// The checkpoint folder of the node that searches.
struct Node {
    root: TempDir,
    store: Store,
}

impl Node {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        Self { store: Store::Folder(root.path().join("job")), root }
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.root.path().join(format!("job/{ID}/{name}"))
    }

    fn content(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path(name)).ok()
    }

    async fn search(&self, sources: &[&FakeSource]) -> Result<()> {
        let mut search = Search::new(CHECKPOINT, &self.store);
        search.check_local().await;
        for source in sources {
            search.fetch_from(*source).await;
        }
        search.finish()
    }
}

#[tokio::test]
async fn each_shard_comes_from_the_first_source_that_has_it() {
    let node = Node::new();
    let first = FakeSource::with_shards(&[1]);
    let second = FakeSource::with_shards(&[0, 1]);
    node.search(&[&first, &second]).await.unwrap();
    assert_eq!(node.content("0.bin").unwrap(), "weights 0");
    assert_eq!(node.content("1.bin").unwrap(), "weights 1");
    assert_eq!(*second.reads.borrow(), [format!("{ID}/.muster/0.json"), format!("{ID}/0.bin")]);
}

#[tokio::test]
async fn a_complete_local_copy_needs_no_source() {
    let node = Node::new();
    node.search(&[&FakeSource::with_shards(&[0, 1])]).await.unwrap();
    node.search(&[&FakeSource::unreachable()]).await.unwrap();
}

#[tokio::test]
async fn a_damaged_local_file_is_reported_or_repaired() {
    let node = Node::new();
    node.search(&[&FakeSource::with_shards(&[0, 1])]).await.unwrap();
    fs::write(node.path("1.bin"), "weights X").unwrap();
    let error = node.search(&[]).await.unwrap_err();
    assert!(matches!(error, Error::Damaged(Damage::ChecksumMismatch { name }) if name == "1.bin"));
    node.search(&[&FakeSource::with_shards(&[1])]).await.unwrap();
    assert_eq!(node.content("1.bin").unwrap(), "weights 1");
}

#[tokio::test]
async fn a_corrupt_copy_never_reaches_the_disk_and_the_next_source_is_tried() {
    let node = Node::new();
    let corrupt = FakeSource::with_shards(&[0, 1]).with_file("0.bin", "weights X");
    let error = node.search(&[&corrupt]).await.unwrap_err();
    assert!(matches!(error, Error::Damaged(Damage::ChecksumMismatch { .. })), "{error}");
    assert_eq!((node.content("0.bin"), node.content(".muster/0.json")), (None, None));
    assert_eq!(node.content("1.bin").unwrap(), "weights 1");
    node.search(&[&corrupt, &FakeSource::with_shards(&[0])]).await.unwrap();
}

#[tokio::test]
async fn a_shard_is_lost_only_when_every_source_has_responded() {
    let node = Node::new();
    let partial = FakeSource::with_shards(&[0]);
    let error = node.search(&[&FakeSource::unreachable(), &partial]).await.unwrap_err();
    assert!(matches!(error, Error::ConnectionClosed), "{error}");
    let error = node.search(&[&FakeSource::default(), &partial]).await.unwrap_err();
    assert!(matches!(error, Error::Damaged(Damage::LostShard { shard: 1 })), "{error}");
    node.search(&[&FakeSource::unreachable(), &FakeSource::with_shards(&[1])]).await.unwrap();
}

#[tokio::test]
async fn a_transfer_that_breaks_off_is_no_damage_and_leaves_no_file() {
    let node = Node::new();
    let breaks_in = Some(format!("{ID}/1.bin"));
    let source = FakeSource { breaks_in, ..FakeSource::with_shards(&[0, 1]) };
    let error = node.search(&[&source]).await.unwrap_err();
    assert!(matches!(error, Error::ConnectionClosed), "{error}");
    assert_eq!(node.content("1.bin"), None);
    assert_eq!(node.store.list(&format!("{ID}/.muster")).await.unwrap(), ["0.json"]);
}

#[tokio::test]
async fn a_manifest_cannot_name_a_file_outside_its_checkpoint() {
    let node = Node::new();
    let source = FakeSource::with_shards(&[0]).with_shard(1, "../outside", "x");
    let error = node.search(&[&source]).await.unwrap_err();
    assert!(matches!(error, Error::Damaged(Damage::InvalidManifest { shard: 1 })), "{error}");
    assert_eq!(node.content("../outside"), None);
}

#[tokio::test]
async fn manifests_must_be_the_committed_ones_and_must_not_conflict() {
    let node = Node::new();
    let mut shards = Shards::default();
    for (index, content) in [(0, "a"), (1, "b")] {
        let source = FakeSource::default().with_shard(index, "model", content);
        let copied = copy_missing(&source, &node.store, ID, &[index], IfExists::Overwrite).await;
        shards = shards.plus(copied.unwrap());
    }
    let error = read_manifests(&node.store, CHECKPOINT).await.unwrap_err();
    assert!(matches!(error, Error::Damaged(Damage::ManifestMismatch)), "{error}");
    let error = read_manifests(&node.store, Committed { id: ID, shards }).await.unwrap_err();
    assert!(matches!(error, Error::Damaged(Damage::ConflictingFile { .. })), "{error}");
}

#[test]
fn errors_keep_the_wire_format_of_version_0_2() {
    let damaged = Error::from(Damage::MissingFile { name: "model".into() });
    for (error, wire) in [
        (damaged, json!({"Damaged": "model is missing"})),
        (Error::ConnectionClosed, json!({"Unavailable": "the connection was closed"})),
    ] {
        assert_eq!(json!(WireError::from(&error)), wire);
        let received = Error::from(serde_json::from_value::<WireError>(wire).unwrap());
        assert_eq!(received.to_string(), error.to_string());
        assert_eq!(matches!(received, Error::Damaged(_)), matches!(error, Error::Damaged(_)));
    }
}
