//! The file in which the main container may say how it has ended (`terminationMessagePath`).
//!
//! An engine mounts a file of the replica at that path. Without an engine, that is done for the usual path only, which lies in
//! the machine's `/dev`; any other is read where the program has written it.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use nix::libc::{O_NOFOLLOW, O_NONBLOCK};

use crate::mounts::Namespaces;
use crate::record::{LAUNCH, Launch};

/// Kubernetes' default.
pub(crate) const USUAL: &str = "/dev/termination-log";
/// The replica's own file, in its directory.
const OWN: &str = "termination-log";
/// So much of its end counts, as on Kubernetes.
const LONGEST: u64 = 4096;

/// Where the main container writes it.
pub(crate) fn path(launch: &Launch) -> &str {
    let named = launch.spec.role.pod.main_container().message_path.as_deref();
    named.filter(|path| path.starts_with('/')).unwrap_or(USUAL)
}

/// Makes the replica's own file, for any user of a container.
pub(crate) fn make(directory: &Path) -> io::Result<PathBuf> {
    let path = directory.join(OWN);
    let file = File::options()
        .create(true)
        .append(true)
        .custom_flags(O_NOFOLLOW | O_NONBLOCK)
        .open(&path)?;
    file.set_permissions(Permissions::from_mode(0o666))?;
    Ok(path)
}

/// What the main container has written.
pub(crate) fn read(launch: &Launch, directory: &Path, namespaces: &Namespaces) -> Option<String> {
    let pod = &launch.spec.role.pod;
    let main = pod.init_containers.len() + pod.main;
    // The program may have put a link or a pipe there.
    let open =
        |path: &Path| File::options().read(true).custom_flags(O_NOFOLLOW | O_NONBLOCK).open(path);
    let mut file = if path(launch) == USUAL || launch.containers[main].engine.is_some() {
        open(&directory.join(OWN)).ok()?
    } else {
        namespaces.within(main, || open(path(launch).as_ref())).ok()?.ok()?
    };
    let about = file.metadata().ok().filter(fs::Metadata::is_file)?;
    // One in a volume may be left from an earlier run.
    if about.modified().ok()? < fs::metadata(directory.join(LAUNCH)).ok()?.modified().ok()? {
        return None;
    }
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(about.len().saturating_sub(LONGEST))).ok()?;
    file.take(LONGEST).read_to_end(&mut bytes).ok()?;
    (!bytes.trim_ascii().is_empty()).then(|| String::from_utf8_lossy(&bytes).into_owned())
}
