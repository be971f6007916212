//! Images from archives and folders on this machine.

use std::fs;
use std::path::Path;
use std::time::Duration;

use muster_images::Error;
use serde_json::{Value, json};

use super::image::{Layer, Packed, TestImage, digest, image};
use super::{open, pull};

fn test_image(name: &str) -> TestImage {
    image(vec![Layer::new().file(name, name).pack(Packed::Plain)], json!({"Cmd": [name]}))
}

/// An OCI layout with these images, by name.
fn layout(folder: &Path, images: &[(&str, &TestImage)]) {
    fs::create_dir_all(folder.join("blobs/sha256")).expect("a folder");
    let write = |bytes: &[u8]| {
        let name = digest(bytes).replace(':', "/");
        fs::write(folder.join("blobs").join(name), bytes).expect("a file");
    };
    let manifests = images.iter().map(|(name, test_image)| {
        test_image.blobs.values().for_each(|blob| write(blob));
        write(&test_image.manifest);
        json!({
            "digest": digest(&test_image.manifest), "size": test_image.manifest.len(),
            "annotations": {"org.opencontainers.image.ref.name": name},
        })
    });
    let manifests: Vec<Value> = manifests.collect();
    let index = json!({"schemaVersion": 2, "manifests": manifests}).to_string();
    fs::write(folder.join("index.json"), index).expect("a file");
}

#[tokio::test]
async fn an_oci_layout_is_read_as_a_folder_and_packed() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = open(folder.path());
    let location = folder.path().join("layout");
    let first = test_image("one");
    let second = test_image("two");
    layout(&location, &[("one", &first), ("r.example/two:1", &second)]);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_dir_all(".", &location).expect("memory");
    let archive = archive.into_inner().expect("memory");
    let packed = folder.path().join("packed.tar");
    fs::write(&packed, &archive).expect("a file");
    for location in [&location, &packed] {
        let location = location.to_str().expect("a name");
        let image = pull(&store, &format!("{location}:one")).await.expect("an image");
        assert_eq!(image.configuration.command, ["one"]);
        let image = pull(&store, &format!("oci-archive:{location}:r.example/two:1"))
            .await
            .expect("an image");
        assert!(image.layers[0].join("two").exists());
        let several = pull(&store, location).await.expect_err("there are two").to_string();
        assert!(several.contains("(one, r.example/two:1)"), "{several}");
        let other = pull(&store, &format!("{location}:three")).await.expect_err("there is none");
        assert!(matches!(other, Error::Archive { .. }), "{other}");
        store.prune(Duration::ZERO).expect("a store");
    }
}

#[tokio::test]
async fn what_docker_saves_is_read_also_when_it_is_compressed() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = open(folder.path());
    let test_image = test_image("one");
    let layer = &test_image.blobs[&test_image.layers[0]];
    let manifest = json!([{
        "Config": "c.json", "RepoTags": ["one:latest"], "Layers": ["a/layer.tar"],
    }]);

    let archive = Layer::new()
        .entry(tar::EntryType::Regular, "b/layer.tar", 0o644, 0, "", layer)
        .link(tar::EntryType::Symlink, "a/layer.tar", "../b/layer.tar")
        .entry(tar::EntryType::Regular, "c.json", 0o644, 0, "", &test_image.configuration)
        .file("manifest.json", &manifest.to_string())
        .pack(Packed::Gzip);

    let path = folder.path().join("saved.tar.gz");
    fs::write(&path, &archive).expect("a file");
    let path = path.to_str().expect("a name");
    for name in [path.to_owned(), format!("docker-archive:{path}:one")] {
        let image = pull(&store, &name).await.expect("an image");
        assert!(image.layers[0].join("one").exists());
    }

    for (name, content) in [("empty", Layer::new().pack(Packed::Plain)), ("text", b"text".to_vec())]
    {
        let path = folder.path().join(name);
        fs::write(&path, content).expect("a file");
        let refused = pull(&store, path.to_str().expect("a name")).await.expect_err("no image");
        assert!(matches!(refused, Error::Archive { .. }), "{refused}");
    }

    let missing = pull(&store, "/nowhere.tar").await.expect_err("no file");
    assert!(missing.is_permanent() && missing.to_string().contains("no such file"), "{missing}");
}
