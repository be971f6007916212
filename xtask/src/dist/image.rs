//! Builds a container image with programs, their shared libraries and CA certificates, for `podman
//! load` and `docker load`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use super::{VERSION, go_architecture, recreate_dir, run};

/// The paths of the CA bundle on common distributions.
const CA_BUNDLE_PATHS: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];
const LINKER_CACHE: &str = "/etc/ld.so.cache";
const PASSWD_FILE: &str =
    "root:x:0:0:root:/root:/usr/bin/muster\nnobody:x:65534:65534::/:/usr/bin/muster\n";

/// The contents of an image.
pub(super) struct Image<'a> {
    /// The name of the image, and of the program that it runs.
    pub(super) name: &'a str,
    /// The programs, which are installed in `/usr/bin`.
    pub(super) programs: &'a [PathBuf],
    pub(super) user: &'a str,
}

impl Image<'_> {
    /// Writes the image archive to `dist`, and returns its path.
    pub(super) fn build(&self, dist: &Path) -> Result<PathBuf, String> {
        let name = format!("{}-{VERSION}-{}-image", self.name, std::env::consts::ARCH);
        let folder = dist.join(&name);
        recreate_dir(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        let root = folder.join("root");
        let layer = folder.join("layer.tar");
        populate_root(&root, self.programs)?;
        archive(&root, &layer, &["."])?;

        let config = json!({
            "architecture": go_architecture(std::env::consts::ARCH),
            "os": "linux",
            "config": {
                "Entrypoint": [format!("/usr/bin/{}", self.name)],
                "Env": ["PATH=/usr/local/bin:/usr/bin:/bin"],
                "User": self.user,
                "Labels": {"org.opencontainers.image.version": VERSION},
            },
            "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", digest(&layer)?)]},
        });

        let manifest = json!([{
            "Config": "config.json",
            "RepoTags": [format!("{}:{VERSION}", self.name)],
            "Layers": ["layer.tar"],
        }]);

        for (file, value) in [("config.json", config), ("manifest.json", manifest)] {
            let path = folder.join(file);
            fs::write(&path, value.to_string())
                .map_err(|error| format!("{}: {error}", path.display()))?;
        }

        let path = dist.join(format!("{name}.tar"));
        archive(&folder, &path, &["manifest.json", "config.json", "layer.tar"])?;
        fs::remove_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        Ok(path)
    }
}

/// Populates the image's root file system.
fn populate_root(root: &Path, programs: &[PathBuf]) -> Result<(), String> {
    let copy = |from: &Path, to: &Path| {
        let to = root.join(to.strip_prefix("/").unwrap_or(to));
        let created = to.parent().map_or(Ok(()), fs::create_dir_all);
        let copied = created.and_then(|()| fs::copy(from, &to));
        copied.map(drop).map_err(|error| format!("{}: {error}", from.display()))
    };
    for program in programs {
        copy(program, &Path::new("/usr/bin").join(program.file_name().unwrap_or_default()))?;
        for library in libraries(program)? {
            copy(&library, &library)?;
        }
    }
    // The dynamic linker needs its cache to find a library outside its default folders.
    copy(Path::new(LINKER_CACHE), Path::new(LINKER_CACHE))?;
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
    // Whatever the builder's umask, the image's user must be able to read the files.
    tar.args(["--create", "--sort=name", "--owner=0", "--group=0", "--mode=a+rX", "--file"]);
    tar.arg(file);
    run(tar.arg("--directory").arg(folder).args(entries))
}

fn digest(file: &Path) -> Result<String, String> {
    let output = Command::new("sha256sum").arg(file).output();
    let output = output.map_err(|error| format!("sha256sum cannot be run: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.split_whitespace().next().map(str::to_owned).ok_or_else(|| "sha256sum has failed".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_has_its_programs_with_their_libraries() {
        let dist = std::env::temp_dir().join(format!("muster-image-{}", std::process::id()));
        let programs = ["/bin/true", "/bin/false"].map(PathBuf::from);
        let archive =
            Image { name: "true", programs: &programs, user: "7:7" }.build(&dist).unwrap();
        let shell = |script: &str| {
            let output = Command::new("sh").args(["-c", script]).arg(&archive).output().unwrap();
            String::from_utf8(output.stdout).unwrap()
        };
        let files = shell(r#"tar -xOf "$0" layer.tar | tar -t"#);
        for expected in ["./usr/bin/true\n", "./usr/bin/false\n", "/libc."] {
            assert!(files.contains(expected), "{expected} is not in {files}");
        }
        let config = shell(r#"tar -xOf "$0" config.json"#);
        let config: serde_json::Value = serde_json::from_str(&config).unwrap();
        assert_eq!(config["config"]["Entrypoint"][0], "/usr/bin/true");
        assert_eq!(config["config"]["User"], "7:7");
        fs::remove_dir_all(dist).unwrap();
    }
}
