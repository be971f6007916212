//! Keeping the store within its limit.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use muster_images::{Image, Store};
use serde_json::json;

use super::image::{Layer, Packed, image};
use super::pull;
use super::server::Server;

/// Publishes an image with one megabyte of its own on top of a shared base layer.
fn put(server: &Server, name: &str) -> String {
    let base = Layer::new().file("base", &"base".repeat(250_000)).pack(Packed::Plain);
    let own = Layer::new().file(name, &"own!".repeat(250_000)).pack(Packed::Plain);
    server.put(name, &image(vec![base, own], json!({})))
}

fn names(store: &Store) -> Vec<String> {
    let images = store.list().expect("a store").into_iter();
    images
        .flat_map(|image| image.names)
        .map(|name| name.rsplit(':').next().unwrap_or("").into())
        .collect()
}

fn layers(folder: &Path) -> usize {
    fs::read_dir(folder.join("layers")).expect("a store").count()
}

#[tokio::test]
async fn the_least_recently_used_goes_first_and_never_what_is_used() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start();
    let store = Store::open(folder.path()).expect("a store");
    let mut held: Vec<Image> = Vec::new();
    for name in ["a", "b"] {
        held.push(pull(&store, &put(&server, name)).await.expect("an image"));
    }
    let used = held.remove(0);
    drop(held);
    assert_eq!(names(&store), ["a", "b"]);
    let in_use: Vec<bool> =
        store.list().expect("a store").iter().map(|image| image.in_use).collect();
    assert_eq!(in_use, [true, false]);

    drop(pull(&store, &put(&server, "c")).await.expect("an image"));
    // Room for the shared layer and two others.
    muster_disk::shrink(&store, 3_500_000).expect("a store");
    assert_eq!(names(&store), ["a", "c"], "a is older, but in use");
    assert_eq!(layers(folder.path()), 3);

    // A process that holds the lock uses the image, too.
    let lock = File::open(used.lock()).expect("a lock");
    lock.lock_shared().expect("it is shared");
    let files = used.layers.clone();
    drop(used);
    let pruned = store.prune(Duration::ZERO).expect("a store");
    assert_eq!(pruned.images.len(), 1);
    assert!((1_000_000..1_100_000).contains(&pruned.bytes), "{pruned:?}");
    assert!(files[0].join("base").exists() && files[1].join("a").exists());

    for record in fs::read_dir(folder.path().join("images")).expect("a store") {
        fs::write(record.expect("a record").path(), "{").expect("a file");
    }
    store.prune(Duration::ZERO).expect("a store");
    assert!(files[1].join("a").exists(), "an image in use keeps its layers without its record");

    drop(lock);
    store.prune(Duration::ZERO).expect("a store");
    assert_eq!((names(&store).len(), layers(folder.path())), (0, 0));
    assert_eq!(fs::read_dir(folder.path().join("trash")).expect("a store").count(), 0);
}
