//! The file to which the main container may write a termination message (`terminationMessagePath`).
//!
//! An engine mounts a file of the replica at that path. Without an engine, only the default path is
//! mounted, because it is in the host's `/dev`. Any other path is read where the program wrote it.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use nix::libc::{O_NOFOLLOW, O_NONBLOCK};

use crate::mounts::Namespaces;
use crate::record::{LAUNCH_FILE, Launch};

/// Kubernetes' default.
pub(crate) const DEFAULT_PATH: &str = "/dev/termination-log";
/// The replica's own file, in its directory.
const FILE_NAME: &str = "termination-log";
/// As on Kubernetes, only this much of the end of the file is read.
const MAX_MESSAGE_BYTES: u64 = 4096;

/// Returns the path of the file in the main container.
pub(crate) fn path(launch: &Launch) -> &str {
    let named = launch.spec.role.pod.main_container().message_path.as_deref();
    named.filter(|path| path.starts_with('/')).unwrap_or(DEFAULT_PATH)
}

/// Creates the replica's own file, writable by any container user.
pub(crate) fn create(directory: &Path) -> io::Result<PathBuf> {
    let path = directory.join(FILE_NAME);
    let file = File::options()
        .create(true)
        .append(true)
        .custom_flags(O_NOFOLLOW | O_NONBLOCK)
        .open(&path)?;
    file.set_permissions(Permissions::from_mode(0o666))?;
    Ok(path)
}

/// Reads the main container's termination message.
pub(crate) fn read(launch: &Launch, directory: &Path, namespaces: &Namespaces) -> Option<String> {
    let pod = &launch.spec.role.pod;
    let main = pod.init_containers.len() + pod.main;
    // The program may have put a link or a pipe there.
    let open =
        |path: &Path| File::options().read(true).custom_flags(O_NOFOLLOW | O_NONBLOCK).open(path);
    let mut file = if path(launch) == DEFAULT_PATH || launch.containers[main].engine.is_some() {
        open(&directory.join(FILE_NAME)).ok()?
    } else {
        namespaces.within(main, || open(path(launch).as_ref())).ok()?.ok()?
    };
    let metadata = file.metadata().ok().filter(fs::Metadata::is_file)?;
    // A file in a volume may be left over from an earlier run.
    if metadata.modified().ok()?
        < fs::metadata(directory.join(LAUNCH_FILE)).ok()?.modified().ok()?
    {
        return None;
    }
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(metadata.len().saturating_sub(MAX_MESSAGE_BYTES))).ok()?;
    file.take(MAX_MESSAGE_BYTES).read_to_end(&mut bytes).ok()?;
    (!bytes.trim_ascii().is_empty()).then(|| String::from_utf8_lossy(&bytes).into_owned())
}
