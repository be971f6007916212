//! Machines that pull the same image.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use muster_blobs::{BlobChunk, BlobRequest, Chunks, Selection, Source as Neighbour};
use muster_images::{Error, Image, Progress, Registries, Sharing, Source, Store};
use serde_json::json;
use tokio::sync::watch;
use tonic::Status;

use super::image::{Layer, Packed, TestImage, image};
use super::server::Server;
use super::{open, registries};

/// A neighbour that returns these bytes for every blob.
#[derive(Debug)]
struct Broken(&'static [u8]);

#[tonic::async_trait]
impl Neighbour for Broken {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let chunk = BlobChunk { data: Bytes::from_static(self.0), ..BlobChunk::default() };
        let is_blob = matches!(request.selection, Selection::Digests(_));
        Ok(stream::iter(is_blob.then_some(Ok(chunk))).boxed())
    }
}

async fn pull(
    store: &Store,
    image: &str,
    neighbour: Option<Arc<dyn Neighbour>>,
) -> Result<Image, Error> {
    let image: Source = image.parse()?;
    let sharing = Some(Sharing { group: "job 1".into(), neighbour });
    let registries = Registries { sharing, ..registries() };
    store.pull(&image, &registries, None, &watch::channel(Progress::default()).0).await
}

fn test_image() -> TestImage {
    let layers = (0..3).map(|number| {
        let content = format!("{number}").repeat(3_000_000);
        Layer::new().file("file", &content).pack(Packed::Plain)
    });
    image(layers.collect(), json!({}))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_asks_the_registry_once() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start();
    let test_image = test_image();
    let name = server.put("1", &test_image);
    let stores: Vec<Store> =
        (0..6).map(|number| open(&folder.path().join(number.to_string()))).collect();
    // Start in reverse order, so that each machine starts before its neighbour.
    let pulls = stores.iter().enumerate().rev().map(|(number, store)| {
        let neighbour = number.checked_sub(1).map(|_| stores[number / 4].clone());
        let neighbour = neighbour.map(|store| Arc::new(store) as Arc<dyn Neighbour>);
        pull(store, &name, neighbour)
    });
    let images = futures_util::future::join_all(pulls).await;
    let images: Vec<Image> = images.into_iter().map(|image| image.expect("an image")).collect();
    assert!(images.iter().all(|image| image.digest == images[0].digest));
    for asked in test_image.layers.iter().map(String::as_str).chain(["manifests/1"]) {
        assert_eq!(server.requests(asked).len(), 1, "{asked}");
    }
    // A late pull must not wait for layers that the neighbour has already unpacked.
    let late = open(&folder.path().join("late"));
    pull(&late, &name, Some(Arc::new(stores[0].clone()))).await.expect("an image");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_neighbour_gets_wrong_comes_from_the_registry() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start();
    let name = server.put("1", &test_image());
    for (number, answer) in [&b""[..], b"{}", b"nonsense"].into_iter().enumerate() {
        let store = open(&folder.path().join(number.to_string()));
        let image = pull(&store, &name, Some(Arc::new(Broken(answer)))).await;
        assert_eq!(image.expect("an image").layers.len(), 3);
    }
}
