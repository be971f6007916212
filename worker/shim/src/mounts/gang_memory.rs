//! The `/dev/shm` of a gang's replicas on one node, in place of a memory volume for each.
//!
//! NCCL uses NVLink and shared memory only between ranks whose `/dev/shm` is the same. So the
//! volume is a directory in the node's `/dev/shm`. Each shim holds a shared lock on it, and a
//! directory that nobody has locked is removed.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use muster_model::ResourceName;

use crate::record::Launch;

const SHARED_MEMORY: &str = "/dev/shm";
const PREFIX: &str = "muster-gang-";
/// With less, as in a container with the default size, data loaders need the volume more than NCCL
/// needs sharing.
const MIN_SIZE_BYTES: u64 = 1 << 30;

/// A replica's use of the directory.
#[derive(Debug)]
pub(super) struct GangMemory {
    /// The volume's content. Its parent keeps other users out.
    pub(super) path: PathBuf,
    lock: File,
}

impl GangMemory {
    /// Whether other replicas of the gang could have GPUs on this node.
    pub(super) fn is_wanted(launch: &Launch) -> bool {
        let gpus = launch.gpus().len() as u64;
        launch.spec.gang_size > 1
            && (1..launch.node.capacity.get(&launch.node.gpu_vendor.resource())).contains(&gpus)
    }

    /// `limit` is the volume's `sizeLimit` in bytes.
    pub(super) fn join(launch: &Launch, limit: Option<u64>) -> io::Result<Self> {
        let size = rustix::fs::statvfs(SHARED_MEMORY)?;
        let memory = launch.node.capacity.get(&ResourceName("memory".into()));
        let needed = needed_size(limit, memory);
        if size.f_blocks.saturating_mul(size.f_frsize) < needed {
            return Err(io::Error::other(format!(
                "the node's {SHARED_MEMORY} has less than {} MiB",
                needed >> 20
            )));
        }
        // These are left by shims that were killed.
        remove_unused();

        let folder = Path::new(SHARED_MEMORY).join(format!("{PREFIX}{}", launch.spec.job_uid));
        let lock = loop {
            match create_and_lock(&folder) {
                // Another shim has removed it in between.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => break result?,
            }
        };

        let path = folder.join("files");
        fs::create_dir_all(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o1777))?;
        Ok(Self { path, lock })
    }
}

impl Drop for GangMemory {
    fn drop(&mut self) {
        let _ = self.lock.unlock();
        remove_unused();
    }
}

/// Returns the size from which the node's `/dev/shm` can stand for a volume. It usually has half of
/// the memory, and manifests name larger limits than any node could provide.
fn needed_size(limit: Option<u64>, memory: u64) -> u64 {
    limit.unwrap_or(0).min(memory / 4).max(MIN_SIZE_BYTES)
}

fn create_and_lock(folder: &Path) -> io::Result<File> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(io::Error::other(format!("cannot create {}: {error}", folder.display())));
        }
        _ => {}
    }
    let lock = open_own(folder)?;
    lock.lock_shared()?;
    if is_at(&lock, folder)? { Ok(lock) } else { Err(io::ErrorKind::NotFound.into()) }
}

/// Opens a directory of this user. Anybody could have created one with its name.
fn open_own(folder: &Path) -> io::Result<File> {
    let directory = muster_disk::open_directory(rustix::fs::CWD, folder)?;
    if directory.metadata()?.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::Error::other(format!("{} belongs to another user", folder.display())));
    }
    Ok(directory)
}

fn is_at(directory: &File, path: &Path) -> io::Result<bool> {
    Ok(directory.metadata()?.ino() == fs::symlink_metadata(path)?.ino())
}

fn remove_unused() {
    for entry in fs::read_dir(SHARED_MEMORY).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && let Ok(directory) = open_own(&entry.path())
            && directory.try_lock().is_ok()
            && is_at(&directory, &entry.path()).unwrap_or(false)
        {
            let _ = muster_disk::remove_tree(&entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_shared_only_if_the_node_has_room_for_a_plausible_limit() {
        const GIB: u64 = 1 << 30;
        assert_eq!(needed_size(None, 512 * GIB), GIB);
        assert_eq!(needed_size(Some(64 * GIB), 512 * GIB), 64 * GIB);
        assert_eq!(needed_size(Some(1024 * GIB), 512 * GIB), 128 * GIB);
    }
}
