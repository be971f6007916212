//! A Podman service for tests, with its own storage, socket and image. The image is built from this
//! machine's busybox, so nothing is downloaded.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use tempfile::TempDir;

use crate::busybox::{self, BUSYBOX, text};
use crate::port::free_port;
use crate::skip;
use crate::wait::until_within;

/// The name of the test image.
pub const PODMAN_IMAGE: &str = "localhost/muster-test:1";

const REGISTRIES_FILE: &str = "registries.conf";

/// A running Podman service.
#[derive(Debug)]
pub struct Podman {
    service: Mutex<Child>,
    /// The local port on which Podman accepts a registry without TLS.
    pub registry: u16,
    folder: TempDir,
}

impl Podman {
    /// Starts a service. Records a skip and returns `None` if this machine cannot run one.
    pub fn start() -> Option<Self> {
        if !crate::has_programs(&["podman", "runc", BUSYBOX]) {
            return None;
        }
        let started = Self::spawn();
        if let Err(reason) = &started {
            skip!(Machine, "containers cannot be tested here: {reason}");
        }
        started.ok()
    }

    fn spawn() -> Result<Self, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("root is required".into());
        }
        let folder = tempfile::tempdir().expect("a temporary directory can be made");
        let registry = free_port();
        let text = format!("[[registry]]\nlocation = \"127.0.0.1:{registry}\"\ninsecure = true\n");
        fs::write(folder.path().join(REGISTRIES_FILE), text).expect("the folder is new");
        import(folder.path())?;
        let socket = format!("unix://{}", socket(folder.path()).display());
        let service = podman(folder.path())
            .args(["system", "service", "--time=0", &socket])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("podman starts");
        let socket = self::socket(folder.path());
        until_within(Duration::from_secs(60), "podman listens", || {
            UnixStream::connect(&socket).ok()
        });
        Ok(Self { service: Mutex::new(service), registry, folder })
    }

    /// Builds a `podman` command that uses the service's storage.
    pub fn command(&self) -> Command {
        podman(self.folder.path())
    }

    /// Stops the service. Its containers keep running.
    pub fn stop(&self) {
        let mut service = self.service.lock();
        let _ = service.kill();
        let _ = service.wait();
    }

    /// Returns the path of the service's socket.
    pub fn socket(&self) -> PathBuf {
        socket(self.folder.path())
    }
}

impl Drop for Podman {
    fn drop(&mut self) {
        self.stop();
    }
}

fn socket(folder: &Path) -> PathBuf {
    folder.join("podman.sock")
}

/// Builds a `podman` command that keeps all state in `folder`. It uses the vfs driver, because
/// overlay mounts would need cleaning up.
fn podman(folder: &Path) -> Command {
    let mut command = Command::new("podman");
    command.current_dir(folder).env("CONTAINERS_REGISTRIES_CONF", folder.join(REGISTRIES_FILE));
    // For each request of its version, Podman searches the database of dpkg several times.
    command.env("DPKG_ADMINDIR", folder.join("no-packages"));
    for (flag, name) in [("--root", "root"), ("--runroot", "run"), ("--tmpdir", "tmp")] {
        command.arg(flag).arg(folder.join(name));
    }
    command.args(["--storage-driver", "vfs", "--cgroup-manager", "cgroupfs", "--runtime", "runc"]);
    command
}

/// Imports the test image.
fn import(folder: &Path) -> Result<(), String> {
    let archive = busybox::file_system(folder)?;
    let imported = podman(folder)
        .args(["import", "--change", "ENV PATH=/bin"])
        .args(["--change", r#"ENTRYPOINT ["/bin/echo", "from the image"]"#])
        .arg(&archive)
        .arg(PODMAN_IMAGE)
        .output();
    let imported = imported.map_err(|error| error.to_string())?;
    if imported.status.success() {
        Ok(())
    } else {
        Err(format!("podman cannot import an image: {}", text(imported.stderr).trim()))
    }
}
