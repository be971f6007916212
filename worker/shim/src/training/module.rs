//! The Python module `muster`, which every replica can import: it lies beside the socket, and always fits this shim.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::Path;

use crate::machine::socket;
use crate::monitor::Bind;
use crate::record::{ContainerPlan, TRAINING, TRAINING_SOCKET};

/// Where containers of images see the folder. Their users may not enter the replica's directory.
const MOUNTED: &str = "/.muster/training";

macro_rules! sources {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../python/muster/", $name)))),*]
    };
}

const SOURCES: [(&str, &str); 8] = sources![
    "__init__.py",
    "_connection.py",
    "_copier.py",
    "_diagnosis.py",
    "_folders.py",
    "_process_groups.py",
    "_session.py",
    "_shards.py"
];

/// Makes the folder with module and socket. The replica's directory keeps other users of the machine out.
pub(super) fn install(directory: &Path) -> io::Result<UnixListener> {
    let allow = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
    let folder = directory.join(TRAINING);
    let package = folder.join("muster");
    fs::create_dir_all(&package)?;
    allow(&folder, 0o755)?;
    allow(&package, 0o755)?;
    for (name, text) in SOURCES {
        fs::write(package.join(name), text)?;
        allow(&package.join(name), 0o644)?;
    }
    let listener = socket::listen(&folder, TRAINING_SOCKET)?;
    allow(&folder.join(TRAINING_SOCKET), 0o666)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Shows the folder to a container of an image.
pub(crate) fn bind(directory: &Path) -> Bind {
    Bind {
        source: directory.join(TRAINING).display().to_string(),
        target: MOUNTED.into(),
        read_only: true,
    }
}

/// Tells a container where socket and module are. `folder` is their folder on the machine.
pub(crate) fn announce(
    environment: &mut Vec<(String, String)>,
    plan: &ContainerPlan,
    folder: &Path,
) {
    let is_mounted = plan.image.is_some() || plan.engine.is_some();
    let folder = if is_mounted { MOUNTED.into() } else { folder.display().to_string() };
    environment.retain(|(name, _)| name != "MUSTER_SOCKET");
    environment.push(("MUSTER_SOCKET".into(), format!("{folder}/{TRAINING_SOCKET}")));
    match environment.iter_mut().find(|(name, _)| name == "PYTHONPATH") {
        Some((_, path)) if path.is_empty() => *path = folder,
        Some((_, path)) => *path = format!("{path}:{folder}"),
        // It would replace that of the image, which only the engine knows.
        None if plan.engine.is_some() => {}
        None => environment.push(("PYTHONPATH".into(), folder)),
    }
}
