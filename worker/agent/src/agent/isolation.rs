//! Makes an agent's data directory ready for isolating users.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use muster_privileges::ownership;
use muster_shim::machine::rights::is_root_of_container;
use muster_shim::machine::socket;
use muster_shim::record::CONTROL_SOCKET;
use rustix::fs::Mode;

/// Why an agent cannot isolate users.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "{count} replicas still run as the user that owns {}; start the agent as before, run \
         `muster nodes drain`, and try again when they have ended",
        path.display()
    )]
    ReplicasRunning { path: PathBuf, count: usize },
    #[error("{} is in use by another agent; stop it first", .0.display())]
    InUse(PathBuf),
    #[error(
        "{} belongs to another user than root, and is not just an agent's; give the agent a data \
         directory of its own",
        .0.display()
    )]
    Foreign(PathBuf),
    #[error("cannot take over {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Whether this process has the privileges that isolating users takes.
pub fn is_possible() -> bool {
    // The root of a user namespace lacks the ids that are reserved for namespaces.
    let ids = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    let has_all_ids = ids.is_empty() || ids.split_whitespace().eq(["0", "0", "4294967295"]);
    // This is no probe, because one that fails for a moment must not turn isolation off.
    rustix::process::geteuid().is_root() && !is_root_of_container() && has_all_ids
}

/// Creates the data directory `data`, or takes it over from an agent that ran as another user.
/// `agent` is the agent's part of it. Returns its path without links.
///
/// # Errors
/// When that user could still change it.
pub fn prepare_directory(data: &Path, agent: &Path) -> Result<PathBuf, Error> {
    let failed = |source| Error::Io { path: data.to_owned(), source };
    // Accounts must be able to read the tools and layers that the agent writes for them.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    muster_disk::create_private_dir(data).map_err(failed)?;
    let data = fs::canonicalize(data).map_err(failed)?;
    if fs::metadata(&data).map_err(failed)?.uid() == 0 {
        return Ok(data);
    }
    if !agent.exists() || data.join("coordinator").exists() {
        return Err(Error::Foreign(data));
    }
    let lock = agent.join("lock");
    let lock = muster_disk::optional(&lock, File::open(&lock)).map_err(failed)?;
    if let Some(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock) {
        return Err(Error::InUse(data));
    }
    let replicas = muster_disk::entries(&agent.join("replicas")).map_err(failed)?.into_iter();
    let running = replicas.filter(|entry| socket::connect(&entry.path(), CONTROL_SOCKET).is_ok());
    let count = running.count();
    if count > 0 {
        return Err(Error::ReplicasRunning { path: data, count });
    }
    take_over(&data).map_err(failed)?;
    Ok(data)
}

fn take_over(data: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data)? {
        let path = entry?.path();
        // Root unpacks images differently, so they are pulled again.
        if path.ends_with("images") {
            muster_disk::remove_tree(&path)?
        } else {
            ownership::take(&path)?
        }
    }
    // This comes last, so that an interrupted takeover is repeated.
    lchown(data, Some(0), Some(0))
}
