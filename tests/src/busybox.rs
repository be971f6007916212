//! Builds a container image from this machine's busybox, without downloading anything.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

/// The busybox binary. It must be statically linked, because the image contains no libraries.
pub(crate) const BUSYBOX: &str = "/bin/busybox";

/// Packs a root file system with all busybox applets, and returns the archive's path.
///
/// # Errors
/// Fails if busybox is not installed.
pub(crate) fn file_system(folder: &Path) -> Result<PathBuf, String> {
    let root = folder.join("image");
    let bin = root.join("bin");
    fs::create_dir_all(&bin).expect("the folder is new");
    fs::copy(BUSYBOX, bin.join("busybox")).map_err(|error| format!("{BUSYBOX}: {error}"))?;
    let names = Command::new(BUSYBOX).arg("--list").output().expect("busybox runs");
    for name in text(names.stdout).lines().filter(|name| *name != "busybox") {
        symlink("busybox", bin.join(name)).expect("names are listed once");
    }
    let etc = root.join("etc");
    fs::create_dir(&etc).expect("the folder is new");
    fs::write(etc.join("passwd"), "root:x:0:0::/root:/bin/sh\nann:x:1000:100::/home/ann:/bin/sh\n")
        .expect("the file system is writable");
    fs::write(etc.join("group"), "root:x:0:\nusers:x:100:\n").expect("the file system is writable");
    pack(&folder.join("layer.tar"), &root, &["."]);
    Ok(folder.join("layer.tar"))
}

/// Writes an image with the given configuration in the format of `docker save`, and returns the
/// archive's path.
///
/// # Errors
/// Fails if busybox is not installed.
pub fn image_archive(folder: &Path, config: serde_json::Value) -> Result<PathBuf, String> {
    file_system(folder)?;
    Ok(named_image_archive(folder, "test:1", config))
}

/// Like [`image_archive`], for the `layer.tar` that is in `folder`.
pub(crate) fn named_image_archive(folder: &Path, name: &str, config: serde_json::Value) -> PathBuf {
    let layer = folder.join("layer.tar");
    let digest = Command::new("sha256sum").arg(&layer).output().expect("sha256sum runs");
    let digest = text(digest.stdout);
    let digest = digest.split_whitespace().next().unwrap_or_default();
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let image_config = json!({
        "architecture": architecture, "os": "linux", "config": config,
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]);
    fs::write(folder.join("config.json"), image_config.to_string())
        .expect("the file system is writable");
    fs::write(folder.join("manifest.json"), manifest.to_string())
        .expect("the file system is writable");
    let archive = folder.join("image.tar");
    pack(&archive, folder, &["manifest.json", "config.json", "layer.tar"]);
    archive
}

pub(crate) fn pack(archive: &Path, folder: &Path, names: &[&str]) {
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(folder).arg("-cf").arg(archive).args(names);
    assert!(tar.status().is_ok_and(|status| status.success()), "tar packs {names:?}");
}

pub(crate) fn text(output: Vec<u8>) -> String {
    String::from_utf8_lossy(&output).into_owned()
}
