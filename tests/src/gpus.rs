//! Simulated GPUs: builds the stand-ins for NVIDIA's libraries and injects faults into them.
//!
//! The sources are in `tests/scripts/gpus`. Each C file lists its settings and faults at its top.

mod torch;

use std::fmt::Display;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

pub use self::torch::{GpuAccount, TorchOnGpus};
use crate::daemon::Instance;
use crate::manifest::script_path;

/// The file that holds all stand-ins, so that they share their state within a process.
const SHARED_OBJECT: &str = "stand-ins.so";

/// The GPUs of one simulated node.
#[derive(Debug)]
pub struct Gpus {
    directory: TempDir,
}

impl Gpus {
    /// Builds the libraries for a node with this many cards. Only NVML is installed.
    ///
    /// # Panics
    /// Panics if there is no C compiler.
    pub fn new(cards: u32) -> Self {
        let directory = tempfile::Builder::new().prefix("muster-gpus-").tempdir();
        let gpus = Self { directory: directory.expect("a temporary directory") };
        let files = fs::read_dir(script_path("gpus")).expect("the sources exist");
        let files = files.map(|file| file.expect("the sources are readable").path());
        let mut build = Command::new("cc");
        build.args(["-shared", "-fPIC", "-Wl,-z,nodelete", "-o"]);
        build.arg(gpus.path().join(SHARED_OBJECT));
        build.arg(format!("-DNODE_DIR=\"{}\"", gpus.path().display()));
        build.args(files.filter(|file| file.extension().is_some_and(|suffix| suffix == "c")));
        assert!(build.status().expect("a C compiler is installed").success());
        fs::create_dir(gpus.libraries()).expect("the directory is new");
        gpus.install("libnvidia-ml.so.1");
        gpus.set("cards", cards);
        gpus
    }

    /// Returns the directory of the settings. Tests may keep other files there.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the directory of the installed libraries, for `LD_LIBRARY_PATH`.
    pub fn libraries(&self) -> PathBuf {
        self.path().join("lib")
    }

    /// Installs the stand-ins under a library's file name, such as `libcuda.so.1`.
    pub fn install(&self, file_name: &str) {
        symlink(self.path().join(SHARED_OBJECT), self.libraries().join(file_name))
            .expect("the library is not installed yet");
    }

    /// Puts a libibverbs that loads, or one that does not, before any that the machine has.
    pub fn provide_verbs(&self, loads: bool) {
        for name in ["libibverbs.so", "libibverbs.so.1"] {
            if loads {
                self.install(name);
            } else {
                fs::write(self.libraries().join(name), "").expect("the directory is writable");
            }
        }
    }

    /// Creates a directory for `MUSTER_SYSFS` with one active InfiniBand port.
    pub fn sysfs_with_infiniband(&self) -> PathBuf {
        let sysfs = self.path().join("sys");
        let adapter = sysfs.join("class/infiniband/mlx5_0");
        let device = sysfs.join("devices/pci0000:00/0000:00:01.0");
        for directory in [&adapter.join("ports/1"), &device] {
            fs::create_dir_all(directory).expect("the directory is writable");
        }
        symlink(device, adapter.join("device")).expect("the link is new");
        for (name, text) in [("state", "4: ACTIVE"), ("link_layer", "InfiniBand"), ("rate", "400")]
        {
            fs::write(adapter.join("ports/1").join(name), text).expect("it is writable");
        }
        sysfs
    }

    /// Returns an instance without daemons, whose agent will find these GPUs.
    pub fn instance(&self) -> Instance {
        let mut instance = Instance::new();
        let libraries = self.libraries().display().to_string();
        instance.environment.push(("LD_LIBRARY_PATH".into(), libraries));
        instance
    }

    /// Changes a setting of the node, such as `cards`, or of a card, such as `lost.1`. Running
    /// processes see the change on their next call.
    pub fn set(&self, name: &str, value: impl Display) {
        // The rename keeps readers from seeing an empty file.
        let staged = self.path().join(format!("{name}.new"));
        fs::write(&staged, value.to_string()).expect("the directory is writable");
        fs::rename(staged, self.path().join(name)).expect("the directory is writable");
    }

    /// Removes a setting.
    pub fn unset(&self, name: &str) {
        fs::remove_file(self.path().join(name)).expect("the setting exists");
    }
}
