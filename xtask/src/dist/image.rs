//! Builds a container image with the binary, its shared libraries and CA certificates, for `podman
//! load` and `docker load`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use super::{VERSION, go_architecture, run};

/// The paths of the CA bundle on common distributions.
const CA_BUNDLE_PATHS: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];
const PASSWD_FILE: &str =
    "root:x:0:0:root:/root:/usr/bin/muster\nnobody:x:65534:65534::/:/usr/bin/muster\n";

/// Writes the image archive to `dist`.
pub(super) fn build(dist: &Path, binary: &Path) -> Result<(), String> {
    let name = format!("muster-{VERSION}-{}-image", std::env::consts::ARCH);
    let (folder, root) = (dist.join(&name), dist.join("root"));
    populate_root(&root, binary)?;
    fs::create_dir(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let layer = folder.join("layer.tar");
    archive(&root, &layer, &["."])?;
    let config = json!({
        "architecture": go_architecture(std::env::consts::ARCH),
        "os": "linux",
        "config": {
            "Entrypoint": ["/usr/bin/muster"],
            "Env": ["PATH=/usr/local/bin:/usr/bin:/bin"],
            "Labels": {"org.opencontainers.image.version": VERSION},
        },
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", digest(&layer)?)]},
    });
    let manifest = json!([{
        "Config": "config.json",
        "RepoTags": [format!("muster:{VERSION}")],
        "Layers": ["layer.tar"],
    }]);
    for (file, value) in [("config.json", config), ("manifest.json", manifest)] {
        let path = folder.join(file);
        fs::write(&path, value.to_string())
            .map_err(|error| format!("{}: {error}", path.display()))?;
    }
    let files = ["manifest.json", "config.json", "layer.tar"];
    archive(&folder, &dist.join(format!("{name}.tar")), &files)?;
    let removed = fs::remove_dir_all(&folder).and_then(|()| fs::remove_dir_all(&root));
    removed.map_err(|error| format!("{}: {error}", folder.display()))
}

/// Populates the image's root file system.
fn populate_root(root: &Path, binary: &Path) -> Result<(), String> {
    let copy = |from: &Path, to: &Path| {
        let to = root.join(to.strip_prefix("/").unwrap_or(to));
        let created = to.parent().map_or(Ok(()), fs::create_dir_all);
        let copied = created.and_then(|()| fs::copy(from, &to));
        copied.map(drop).map_err(|error| format!("{}: {error}", from.display()))
    };
    copy(binary, Path::new("/usr/bin/muster"))?;
    for library in libraries(binary)? {
        copy(&library, &library)?;
    }
    match CA_BUNDLE_PATHS.iter().map(Path::new).find(|path| path.exists()) {
        Some(certificates) => copy(certificates, Path::new(CA_BUNDLE_PATHS[0]))?,
        None => return Err("this machine has no ca-certificates; install that package".into()),
    }
    let created = fs::create_dir_all(root.join("tmp"))
        .and_then(|()| fs::write(root.join("etc/passwd"), PASSWD_FILE));
    created.map_err(|error| format!("{}: {error}", root.display()))
}

/// Returns the shared libraries that a program loads, including the dynamic linker.
fn libraries(binary: &Path) -> Result<Vec<PathBuf>, String> {
    let output = Command::new("ldd").arg(binary).output();
    let output = output.map_err(|error| format!("ldd cannot be run: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let path =
        |line: &str| line.split_whitespace().find(|word| word.starts_with('/')).map(PathBuf::from);
    Ok(text.lines().filter_map(path).collect())
}

fn archive(folder: &Path, file: &Path, entries: &[&str]) -> Result<(), String> {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--sort=name", "--owner=0", "--group=0", "--file"]).arg(file);
    run(tar.arg("--directory").arg(folder).args(entries))
}

fn digest(file: &Path) -> Result<String, String> {
    let output = Command::new("sha256sum").arg(file).output();
    let output = output.map_err(|error| format!("sha256sum cannot be run: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.split_whitespace().next().map(str::to_owned).ok_or_else(|| "sha256sum has failed".into())
}
