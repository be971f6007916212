//! What layers look like on disk, and through overlayfs.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_images::{Error, Image};
use muster_tests::skip;
use serde_json::json;
use tar::EntryType;

use super::image::{Layer, Packed, image};
use super::server::Server;
use super::{is_root, open, pull};

/// Pulls an image of these layers, the lowest first.
async fn pull_layers(folder: &Path, layers: Vec<Layer>) -> Result<Image, Error> {
    let server = Server::start();
    let layers = layers.into_iter().map(|layer| layer.pack(Packed::Gzip)).collect();
    pull(&open(folder), &server.put("1", &image(layers, json!({})))).await
}

/// Mounts the layers and returns the output of a script run in their root. `options` is passed to
/// mount and `space` to unshare.
fn run_in_overlay(
    layers: &[PathBuf],
    options: &str,
    namespace_flags: &str,
    user: u32,
    script: &str,
) -> String {
    let lower: Vec<&str> =
        layers.iter().rev().map(|layer| layer.to_str().expect("a name")).collect();
    let mount = format!("mount -t overlay overlay -o lowerdir={}{options} /mnt", lower.join(":"));
    let script = format!("set -e; {mount}; cd /mnt; {script}");
    let mut command = Command::new("unshare");
    command.args([namespace_flags, "sh", "-c", &script]).uid(user).gid(user);
    let output = command.output().expect("unshare is everywhere");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Two layers, of which the upper one removes and replaces things of the lower.
fn changed() -> Vec<Layer> {
    let lower = Layer::new()
        .directory("a/", 0o755)
        .file("a/gone", "old")
        .file("a/stays", "old")
        .directory("b/", 0o755)
        .file("b/hidden", "old")
        .directory("c/", 0o755)
        .file("c/hidden", "old")
        .directory("d/", 0o755)
        .file("d/hidden", "old")
        .directory("tmp/", 0o1777);
    let upper = Layer::new()
        .file("a/.wh.gone", "")
        .directory("b/", 0o755)
        .file("b/.wh..wh..opq", "")
        .file("b/new", "new")
        // Replaced by another directory, in both orders, and once without an entry of its own.
        .file(".wh.c", "")
        .directory("c/", 0o755)
        .file("c/new", "new")
        .file(".wh.d", "")
        .file("d/new", "new")
        .file("tmp/new", "new");
    vec![lower, upper]
}

const EXPECTED_LISTING: &str = "a/stays\nb/new\nc/new\nd/new\ntmp/new\n1777\n";
const LIST_SCRIPT: &str = "find * -type f | sort; stat -c %a tmp";

#[tokio::test]
#[ignore = "verify: needs root"]
async fn overlayfs_shows_what_the_image_means() {
    if !is_root() {
        skip!(Machine, "only root can mount");
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let image = pull_layers(folder.path(), changed()).await.expect("an image");
    assert_eq!(image.layers.len(), 3, "one is for the mode of /tmp");
    assert_eq!(run_in_overlay(&image.layers, "", "-m", 0, LIST_SCRIPT), EXPECTED_LISTING);
}

#[tokio::test]
#[ignore = "verify: needs root"]
async fn a_user_without_rights_sees_the_same_in_a_user_namespace() {
    if !is_root() {
        skip!(Machine, "only root can become another user");
        return;
    }

    let folder = tempfile::tempdir().expect("a folder");
    let device = Layer::new()
        .entry(EntryType::Block, "disk", 0o600, 0, "", b"")
        .link(EntryType::Link, "same", "disk")
        .directory("closed/", 0o555)
        .entry(EntryType::Regular, "closed/file", 0o400, 7, "", b"");

    let server = Server::start();
    let layers = changed().into_iter().chain([device]).map(|layer| layer.pack(Packed::Zstd));
    let name = server.put("1", &image(layers.collect(), json!({})));
    let open_to_all = fs::Permissions::from_mode(0o777);
    fs::set_permissions(folder.path(), open_to_all).expect("our folder");

    // Copy the program to a directory that the user can read.
    let program = folder.path().join("pull");
    fs::copy(muster_tests::example_binary("pull"), &program).expect("our folder");
    let store = folder.path().join("store");
    let pulled = Command::new(&program).arg(&store).arg(name).uid(65534).gid(65534).output();
    let pulled = pulled.expect("it runs");
    assert!(pulled.status.success(), "{pulled:?}");

    let layers = |name: &str| -> Vec<PathBuf> {
        let images = fs::read_dir(store.join("images")).expect("a store");
        let record = images.flatten().next().expect("an image").path();
        let record: serde_json::Value =
            serde_json::from_slice(&fs::read(record).expect("a file")).expect("JSON");
        let ids = record["layers"].as_array().expect("a list").iter();
        ids.map(|id| store.join("layers").join(id.as_str().expect("text")).join(name)).collect()
    };

    let script = format!("{LIST_SCRIPT}; ls -A");
    let seen = run_in_overlay(&layers("fs"), ",userxattr", "-Urm", 65534, &script);
    let files = EXPECTED_LISTING.replace("d/new", "closed/file\nd/new");
    assert_eq!(seen, format!("{files}a\nb\nc\nclosed\nd\ntmp\n"));
}

#[tokio::test]
async fn modes_owners_links_and_attributes_are_kept() {
    let folder = tempfile::tempdir().expect("a folder");
    let layer = Layer::new()
        .directory("./", 0o751)
        .directory("bin/", 0o555)
        .attributes(&[("user.color", "red"), ("user.overlay.opaque", "y")])
        .entry(EntryType::Regular, "bin/tool", 0o4755, 1234, "", b"#!/bin/sh\n")
        .link(EntryType::Link, "tool", "/bin/tool")
        .link(EntryType::Symlink, "sh", "/bin/tool")
        .entry(EntryType::Fifo, "pipe", 0o600, 0, "", b"")
        // Twice in one archive: the later one counts.
        .file("twice", "one")
        .file("twice", "two")
        .file("becomes/a", "")
        .file("becomes", "a file");

    let image = pull_layers(folder.path(), vec![layer]).await.expect("an image");
    let root = &image.layers[0];
    let found = |name: &str| fs::symlink_metadata(root.join(name)).expect(name);
    assert_eq!(found("").mode() & 0o7777, 0o751);
    assert_eq!(found("bin").mode() & 0o7777, 0o555);
    assert_eq!(found("bin/tool").mode() & 0o7777, 0o4755);
    assert_eq!(found("bin/tool").mtime(), 1_000_000_000);
    assert_eq!(found("bin/tool").ino(), found("tool").ino());
    assert_eq!(fs::read_link(root.join("sh")).expect("a link"), Path::new("/bin/tool"));

    if is_root() {
        assert_eq!((found("bin/tool").uid(), found("bin/tool").gid()), (1234, 1234));
    }

    let attribute = |name: &str| {
        let mut value = [0; 16];
        let length = rustix::fs::getxattr(root.join("bin/tool"), name, &mut value).ok()?;
        Some(value[..length].to_vec())
    };
    assert_eq!(attribute("user.color").as_deref(), Some(&b"red"[..]));
    assert_eq!(attribute("user.overlay.opaque"), None, "that is for the store to say");
    assert_eq!(fs::read_to_string(root.join("twice")).expect("a file"), "two");
    assert_eq!(fs::read_to_string(root.join("becomes")).expect("a file"), "a file");
}

#[tokio::test]
async fn nothing_leaves_the_folder_of_its_layer() {
    let folder = tempfile::tempdir().expect("a folder");
    let outside = folder.path().join("outside");
    fs::create_dir(&outside).expect("a folder");
    fs::write(outside.join("secret"), "secret").expect("a file");

    let outside = outside.to_str().expect("a name");
    for layer in [
        Layer::new().file("../escaped", ""),
        Layer::new().file("a/../../escaped", ""),
        Layer::new().link(EntryType::Link, "a", "../../../../outside/secret"),
        Layer::new().link(EntryType::Link, "a", &format!("{outside}/secret")),
    ] {
        let refused = pull_layers(folder.path(), vec![layer]).await.expect_err("it leads out");
        assert!(matches!(refused, Error::Invalid { .. }), "{refused}");
    }

    // Links resolve as they would in a container, relative to the image's root.
    let layer = Layer::new()
        .link(EntryType::Symlink, "absolute", outside)
        .link(EntryType::Symlink, "up", "../../../../../../..")
        .file("up/top", "")
        .directory("real/", 0o755)
        .link(EntryType::Symlink, "to-real", "/real")
        .file("to-real/file", "")
        .link(EntryType::Symlink, "secret", &format!("{outside}/secret"))
        .file("secret", "replaced");

    let image = pull_layers(folder.path(), vec![layer]).await.expect("an image");
    let root = &image.layers[0];
    assert!(root.join("top").exists() && root.join("real/file").exists());
    assert!(!root.join("secret").is_symlink());

    let through = Layer::new().link(EntryType::Symlink, "out", outside).file("out/secret", "mine");
    let refused = pull_layers(folder.path(), vec![through]).await;
    assert!(matches!(refused, Err(Error::Invalid { .. })), "{refused:?}");
    assert_eq!(fs::read_to_string(format!("{outside}/secret")).expect("a file"), "secret");
    assert_eq!(fs::read_dir(outside).expect("a folder").count(), 1);
    assert!(!folder.path().join("escaped").exists());
}

#[tokio::test]
async fn a_layer_that_is_no_archive_is_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start();
    let mut cut = Layer::new().file("a", &"a".repeat(100_000)).pack(Packed::Gzip);
    cut.truncate(100);
    for layer in [cut, vec![7; 5000]] {
        let name = server.put("1", &image(vec![layer], json!({})));
        let refused = pull(&open(folder.path()), &name).await.expect_err("it is broken");
        assert!(refused.to_string().contains("its archive cannot be read"), "{refused}");
    }
    assert_eq!(fs::read_dir(folder.path().join("store/layers")).expect("a store").count(), 0);
}
