//! Podman for tests: a service with storage, socket and an image of its own. Nothing is fetched: the image is the
//! machine's busybox.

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

/// The image.
pub const PODMAN_IMAGE: &str = "localhost/muster-test:1";

const REGISTRIES: &str = "registries.conf";

/// A running service.
#[derive(Debug)]
pub struct Podman {
    service: Mutex<Child>,
    /// The port of this machine at which a registry may speak without TLS.
    pub registry: u16,
    folder: TempDir,
}

impl Podman {
    /// A new one. Where there can be none it says why.
    #[must_use]
    pub fn begin() -> Option<Self> {
        if !crate::has_programs(&["podman", "runc", BUSYBOX]) {
            return None;
        }
        let started = Self::start();
        if let Err(why) = &started {
            skip!(Machine, "containers cannot be tested here: {why}");
        }
        started.ok()
    }

    fn start() -> Result<Self, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("it takes root".into());
        }
        let folder = tempfile::tempdir().expect("a temporary directory can be made");
        let registry = free_port();
        let text = format!("[[registry]]\nlocation = \"127.0.0.1:{registry}\"\ninsecure = true\n");
        fs::write(folder.path().join(REGISTRIES), text).expect("the folder is new");
        import(folder.path())?;
        let socket = format!("unix://{}", socket(folder.path()).display());
        let service = podman(folder.path())
            .args(["system", "service", "--time=0", &socket])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("it has just run");
        let socket = self::socket(folder.path());
        until_within(Duration::from_secs(60), "podman listens", || {
            UnixStream::connect(&socket).ok()
        });
        Ok(Self { service: Mutex::new(service), registry, folder })
    }

    /// Calls podman with the service's storage.
    #[must_use]
    pub fn command(&self) -> Command {
        podman(self.folder.path())
    }

    /// Ends the service. What runs goes on.
    pub fn stop(&self) {
        let mut service = self.service.lock();
        let _ = service.kill();
        let _ = service.wait();
    }

    /// Where it listens.
    #[must_use]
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

/// A call of podman with everything of its own in `folder`. Without overlays: they would be mounts to clean up.
fn podman(folder: &Path) -> Command {
    let mut command = Command::new("podman");
    command.current_dir(folder).env("CONTAINERS_REGISTRIES_CONF", folder.join(REGISTRIES));
    for (flag, name) in [("--root", "root"), ("--runroot", "run"), ("--tmpdir", "tmp")] {
        command.arg(flag).arg(folder.join(name));
    }
    command.args(["--storage-driver", "vfs", "--cgroup-manager", "cgroupfs", "--runtime", "runc"]);
    command
}

/// Makes the image.
fn import(folder: &Path) -> Result<(), String> {
    let archive = busybox::file_system(folder)?;
    let imported = podman(folder)
        .args(["import", "--change", "ENV PATH=/bin"])
        .args(["--change", r#"ENTRYPOINT ["/bin/echo", "from the image"]"#])
        .arg(&archive)
        .arg(PODMAN_IMAGE)
        .output();
    let imported = imported.map_err(|error| error.to_string())?;
    match imported.status.success() {
        true => Ok(()),
        false => Err(format!("podman cannot import an image: {}", text(imported.stderr).trim())),
    }
}
