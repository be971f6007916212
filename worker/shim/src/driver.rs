//! The user-space part of the NVIDIA driver. It must match the host's kernel module, so images do
//! not include it and the host's copy is mounted into containers.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::monitor::Bind;

/// The mount point of the libraries in containers.
const MOUNT_DIR: &str = "/.muster/nvidia";

pub(super) const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";

const NVIDIA_SMI: &str = "/usr/bin/nvidia-smi";
/// On WSL2, libcuda loads the real driver from the Windows files below this directory.
const WSL_DIR: &str = "/usr/lib/wsl";
const LIBCUDA: &str = "libcuda.so.1";

/// The sockets of the persistence daemon and the fabric manager, and the pipes of MPS.
const IPC_PATHS: [&str; 3] =
    ["/run/nvidia-persistenced/socket", "/run/nvidia-fabricmanager/socket", "/tmp/nvidia-mps"];

/// The directories that the loaders of the common distributions search without being told to.
const DEFAULT_LIBRARY_DIRS: [&str; 2] = ["/usr/lib", "/usr/lib64"];

/// Where CUDA images keep a user-space driver for hosts with an older one.
const COMPAT_DIR: &str = "/usr/local/cuda/compat";

/// Parts of the names of cards on which the libraries in [`COMPAT_DIR`] refuse to start.
const MODELS_WITHOUT_COMPAT: [&str; 4] = ["GeForce", "TITAN", "RTX", "Quadro"];

/// The name prefixes of the driver's libraries.
const LIBRARY_PREFIXES: [&str; 7] = [
    "libcuda.so",
    "libcudadebugger.so",
    "libdxcore.so",
    "libnvcuvid.so",
    "libnvidia-",
    "libnvoptix.so",
    "libnvrm_",
];

/// The host's driver.
pub(super) struct Driver {
    /// The host path of each library by its file name.
    libraries: BTreeMap<String, PathBuf>,
    /// The major version, if the file name of libcuda has one.
    version: Option<u32>,
}

impl Driver {
    /// Finds the driver in the agent's `LD_LIBRARY_PATH` and in the loader's cache.
    pub(super) fn find(library_path: Option<&str>) -> Option<Self> {
        let listed = Command::new("/sbin/ldconfig").arg("-p").output();
        let text = listed.map(|output| output.stdout).unwrap_or_default();
        let mut libraries = parse_ldconfig(&String::from_utf8_lossy(&text));
        // The toolkit's stubs have no versioned name.
        let mut directories = library_path.unwrap_or_default().split(':').map(Path::new);
        let directory = directories.find(|path| path.is_absolute() && path.join(LIBCUDA).exists());
        for entry in directory.into_iter().flat_map(fs::read_dir).flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if is_driver_library(&name) && entry.path().is_file() {
                libraries.insert(name, entry.path());
            }
        }
        let version = libraries.get(LIBCUDA).map(PathBuf::as_path).and_then(major_version);
        (!libraries.is_empty()).then_some(Self { libraries, version })
    }

    /// Returns the mounts that a container needs.
    pub(super) fn binds(&self) -> Vec<Bind> {
        let library = |(name, path): (&String, &PathBuf)| {
            Bind::read_only(path, format!("{MOUNT_DIR}/{name}"))
        };
        let others = IPC_PATHS.into_iter().chain([NVIDIA_SMI, WSL_DIR]);
        let others = others.filter(|path| Path::new(path).exists()).map(|path| Bind {
            source: path.into(),
            target: path.into(),
            read_only: !IPC_PATHS.contains(&path),
        });
        self.libraries.iter().map(library).chain(others).collect()
    }

    /// Links the libraries into the loader's default directories, so that a script that replaces
    /// `LD_LIBRARY_PATH` still finds them, and returns the directories for that variable. Unlike
    /// `ldconfig`, this runs no program of the image. Call it only within a container's image.
    pub(super) fn install(&self) -> String {
        let compat_version = major_version(&Path::new(COMPAT_DIR).join(LIBCUDA));
        let is_newer = self.version.is_some() && compat_version > self.version;
        let directories: &[&str] =
            if is_newer && supports_compat() { &[COMPAT_DIR, MOUNT_DIR] } else { &[MOUNT_DIR] };
        for name in self.libraries.keys() {
            let mut candidates = directories.iter().map(|path| Path::new(path).join(name));
            let Some(library) = candidates.find(|path| path.exists()) else { continue };
            for directory in DEFAULT_LIBRARY_DIRS {
                // The image may lack the directory, and the variable usually suffices.
                let _ = symlink(&library, Path::new(directory).join(name));
            }
        }
        directories.join(":")
    }
}

/// Returns 550 for a link to `libcuda.so.550.54.15`.
fn major_version(libcuda: &Path) -> Option<u32> {
    let file = libcuda.canonicalize().ok()?;
    let version = file.file_name()?.to_str()?.strip_prefix("libcuda.so.")?;
    version.split_once('.')?.0.parse().ok()
}

/// Whether all cards support forward compatibility, as NVIDIA's data center cards do.
fn supports_compat() -> bool {
    let cards = fs::read_dir("/proc/driver/nvidia/gpus").into_iter().flatten().flatten();
    cards
        .filter_map(|card| fs::read_to_string(card.path().join("information")).ok())
        .all(|text| !MODELS_WITHOUT_COMPAT.iter().any(|model| text.contains(model)))
}

fn is_driver_library(name: &str) -> bool {
    LIBRARY_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Finds the driver's libraries in the output of `ldconfig -p`, whose lines look like `libcuda.so.1
/// (libc6,x86-64) => /usr/lib/libcuda.so.1`.
fn parse_ldconfig(text: &str) -> BTreeMap<String, PathBuf> {
    let line = |line: &str| {
        let (name, rest) = line.trim().split_once(" (")?;
        let (kind, path) = rest.split_once(") => ")?;
        let is_wanted =
            is_driver_library(name) && (kind.contains("x86-64") || kind.contains("AArch64"));
        is_wanted.then(|| (name.to_owned(), PathBuf::from(path)))
    };
    // The loader takes the first entry of a name, and a map keeps the last.
    text.lines().rev().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_drivers_own_libraries_for_this_architecture_are_taken() {
        let text = "3 libs found in cache `/etc/ld.so.cache'\n\
                    \tlibcuda.so.1 (libc6,x86-64) => /usr/lib/x86_64-linux-gnu/libcuda.so.1\n\
                    \tlibcuda.so.1 (libc6) => /usr/lib/i386-linux-gnu/libcuda.so.1\n\
                    \tlibcudart.so.12 (libc6,x86-64) => /usr/local/cuda/libcudart.so.12\n\
                    \tlibnvidia-ml.so.1 (libc6,x86-64) => \
                    /usr/lib/x86_64-linux-gnu/libnvidia-ml.so.1\n";
        let found: Vec<String> = parse_ldconfig(text).into_keys().collect();
        assert_eq!(found, ["libcuda.so.1", "libnvidia-ml.so.1"]);
    }
}
