//! An image that is made of the machine's busybox: nothing is fetched.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

/// One that is linked statically: nothing else is in the image.
pub(crate) const BUSYBOX: &str = "/bin/busybox";

/// Packs a file system with all of busybox's programs.
///
/// # Errors
/// A word why where there is no busybox.
pub(crate) fn file_system(folder: &Path) -> Result<PathBuf, String> {
    let root = folder.join("image");
    let bin = root.join("bin");
    fs::create_dir_all(&bin).expect("the folder is new");
    fs::copy(BUSYBOX, bin.join("busybox")).map_err(|error| format!("{BUSYBOX}: {error}"))?;
    let names = Command::new(BUSYBOX).arg("--list").output().expect("it has just run");
    for name in text(names.stdout).lines().filter(|name| *name != "busybox") {
        symlink("busybox", bin.join(name)).expect("names are listed once");
    }
    let etc = root.join("etc");
    fs::create_dir(&etc).expect("the folder is new");
    fs::write(etc.join("passwd"), "root:x:0:0::/root:/bin/sh\nann:x:1000:100::/home/ann:/bin/sh\n")
        .expect("room");
    fs::write(etc.join("group"), "root:x:0:\nusers:x:100:\n").expect("room");
    pack(&folder.join("layer.tar"), &root, &["."]);
    Ok(folder.join("layer.tar"))
}

/// An archive as `docker save` writes it, of an image with this configuration.
///
/// # Errors
/// As `file_system`.
pub fn image_archive(folder: &Path, config: serde_json::Value) -> Result<PathBuf, String> {
    let layer = file_system(folder)?;
    let digest = Command::new("sha256sum").arg(&layer).output().expect("coreutils are there");
    let digest = text(digest.stdout);
    let digest = digest.split_whitespace().next().unwrap_or_default();
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let about = json!({
        "architecture": architecture, "os": "linux", "config": config,
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
    });
    let manifest =
        json!([{"Config": "config.json", "RepoTags": ["test:1"], "Layers": ["layer.tar"]}]);
    fs::write(folder.join("config.json"), about.to_string()).expect("room");
    fs::write(folder.join("manifest.json"), manifest.to_string()).expect("room");
    let archive = folder.join("image.tar");
    pack(&archive, folder, &["manifest.json", "config.json", "layer.tar"]);
    Ok(archive)
}

fn pack(archive: &Path, folder: &Path, names: &[&str]) {
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(folder).arg("-cf").arg(archive).args(names);
    assert!(tar.status().is_ok_and(|status| status.success()), "tar packs {names:?}");
}

pub(crate) fn text(output: Vec<u8>) -> String {
    String::from_utf8_lossy(&output).into_owned()
}
