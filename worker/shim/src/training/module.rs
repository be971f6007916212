//! The Python module `muster`, which every replica can import. It is written next to the socket, so
//! it always matches this shim.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::Path;

use crate::machine::socket;
use crate::monitor::Bind;
use crate::record::{ContainerPlan, TRAINING_DIR, TRAINING_SOCKET};

/// The mount point in containers with images, whose users may not enter the replica's directory.
const MOUNT_DIR: &str = "/.muster/training";

macro_rules! sources {
    ($package:literal: $($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../python/", $package, "/", $name)))),*]
    };
}

const MODULE_SOURCES: [(&str, &str); 18] = sources![
    "muster":
    "__init__.py",
    "_background.py",
    "_callbacks.py",
    "_connection.py",
    "_copier.py",
    "_diagnosis.py",
    "_early_signal.py",
    "_folders.py",
    "_mounts.py",
    "_new_checkpoint.py",
    "_process_groups.py",
    "_ranks.py",
    "_saver.py",
    "_session.py",
    "_shards.py",
    "keras.py",
    "lightning.py",
    "transformers.py"
];

/// The server of a notebook, which only a replica that runs it gets.
const NOTEBOOK_PACKAGE: &str = "muster_notebook";
const NOTEBOOK_SOURCES: [(&str, &str); 5] = sources!["muster_notebook": "__init__.py", "__main__.py", "_home.py", "_kernels.py", "_server.py"];

/// Creates the directory with the module and the socket. The replica's directory keeps other host
/// users out.
pub(super) fn install(directory: &Path, command: &[String]) -> io::Result<UnixListener> {
    let set_mode = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
    let folder = directory.join(TRAINING_DIR);
    let write_package = |name: &str, sources: &[(&str, &str)]| {
        let package = folder.join(name);
        fs::create_dir_all(&package)?;
        for (name, text) in sources {
            fs::write(package.join(name), text)?;
            set_mode(&package.join(name), 0o644)?;
        }
        set_mode(&package, 0o755)
    };
    write_package("muster", &MODULE_SOURCES)?;
    if command.iter().any(|word| word == NOTEBOOK_PACKAGE) {
        write_package(NOTEBOOK_PACKAGE, &NOTEBOOK_SOURCES)?;
    }
    set_mode(&folder, 0o755)?;
    let listener = socket::listen(&folder, TRAINING_SOCKET)?;
    set_mode(&folder.join(TRAINING_SOCKET), 0o666)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Returns the bind mount of the directory for a container with an image.
pub(crate) fn bind(directory: &Path) -> Bind {
    Bind {
        source: directory.join(TRAINING_DIR).display().to_string(),
        target: MOUNT_DIR.into(),
        read_only: true,
    }
}

/// Sets the variables that point a container to the socket and the module. `folder` is their
/// directory on the host.
pub(crate) fn announce(
    environment: &mut Vec<(String, String)>,
    plan: &ContainerPlan,
    folder: &Path,
) {
    let is_mounted = plan.image.is_some() || plan.engine.is_some();
    let folder = if is_mounted { MOUNT_DIR.into() } else { folder.display().to_string() };
    environment.retain(|(name, _)| name != "MUSTER_SOCKET");
    environment.push(("MUSTER_SOCKET".into(), format!("{folder}/{TRAINING_SOCKET}")));
    match environment.iter_mut().find(|(name, _)| name == "PYTHONPATH") {
        Some((_, path)) if path.is_empty() => *path = folder,
        Some((_, path)) => *path = format!("{path}:{folder}"),
        // Setting it would override the image's value, which only the engine knows.
        None if plan.engine.is_some() => {}
        None => environment.push(("PYTHONPATH".into(), folder)),
    }
}
