//! The volumes of a replica.

mod engine;
mod inputs;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{
    DirBuilderExt as _, FileTypeExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use muster_agent_core::launch::projected_files;
use muster_model::{HostPathKind, StartFailure, VolumeMount, VolumeSource};
use nix::mount::{MsFlags, mount};

use super::gang_memory::GangMemory;
use super::{Need, claims, projected, source};
use crate::failure::{Failure, OrFailure};
use crate::record::Launch;

/// The host has a tmpfs here, which can substitute for a memory volume.
const SHARED_MEMORY: &str = "/dev/shm";

#[derive(Debug, Default)]
pub(crate) struct Volumes {
    roots: BTreeMap<String, Root>,
    /// Volumes that are read-only in every mount.
    read_only: BTreeSet<String>,
    /// Fetched volumes whose modes keep this account from changing them.
    write_protected: BTreeSet<String>,
    /// The parent of the directories for changes, for each volume that is copied on write.
    copy_on_write: BTreeMap<String, PathBuf>,
    /// How many such directories have been handed out.
    private_views: AtomicUsize,
    /// The name of the memory volume that the gang shares on this node, and its directory.
    gang_memory: Option<(String, GangMemory)>,
    /// Whether Landlock keeps the containers from writing to the read-only volumes.
    pub(super) is_host_read_only: bool,
}

/// The location of a volume.
#[derive(Debug)]
enum Root {
    /// A directory of the replica.
    Disk(PathBuf),
    /// A directory of the replica on which a tmpfs is mounted.
    Memory {
        at: PathBuf,
        /// In bytes.
        limit: Option<u64>,
    },
    /// A directory of the replica with generated files.
    Files(PathBuf),
    /// A path of the machine.
    Host(PathBuf),
}

fn is_write_protected(path: &Path) -> bool {
    !rustix::process::geteuid().is_root()
        && fs::metadata(path).is_ok_and(|it| it.permissions().readonly())
}

impl Volumes {
    /// Creates the volumes' directories below `directory`, and checks or creates their host paths.
    pub(super) fn create(
        launch: &Launch,
        directory: &Path,
        notices: &mut Vec<String>,
    ) -> Result<Self, Failure> {
        let mut volumes = Self::default();
        for (index, volume) in launch.spec.role.pod.volumes.iter().enumerate() {
            let root = match &volume.source {
                VolumeSource::EmptyDir { memory, size_limit } => {
                    // Volume names are untrusted input, so they are never used in paths.
                    let at = directory.join(index.to_string());
                    let created = DirBuilder::new().recursive(true).create(&at);
                    // Any container user may write here, regardless of the agent's umask.
                    let open = || fs::set_permissions(&at, Permissions::from_mode(0o777));
                    created.and_then(|()| open()).or_transient(format!(
                        "cannot create volume {}: {}",
                        volume.name,
                        at.display()
                    ))?;
                    if *memory { Root::Memory { at, limit: *size_limit } } else { Root::Disk(at) }
                }
                VolumeSource::HostPath { path, kind } => {
                    check_host(&volume.name, Path::new(path), *kind)?;
                    if volume.is_added_model() && is_write_protected(Path::new(path)) {
                        volumes.write_protected.insert(volume.name.clone());
                    }
                    Root::Host(PathBuf::from(path))
                }
                VolumeSource::Projected { .. } => {
                    let files = projected_files(volume, &launch.spec, &launch.node)?;
                    let at = directory.join(index.to_string());
                    projected::write(&at, &files.unwrap_or_default())
                        .or_transient(format!("cannot create volume {}", volume.name))?;
                    volumes.read_only.insert(volume.name.clone());
                    Root::Files(at)
                }
                VolumeSource::Claim { name, read_only, .. } => {
                    let (path, notice) = claims::directory(launch, name)?;
                    notices.extend(notice);
                    if *read_only {
                        volumes.read_only.insert(volume.name.clone());
                    }
                    Root::Host(path)
                }
                VolumeSource::Model(_) => {
                    let name = &volume.name;
                    return Err(Failure::permanent(format!("volume {name} has not been fetched")));
                }
            };

            if matches!(root, Root::Host(_))
                && launch.spec.role.pod.options().is_copy_on_write(&volume.name)
            {
                let changes = directory.join(index.to_string());
                volumes.copy_on_write.insert(volume.name.clone(), changes);
            }

            volumes.roots.insert(volume.name.clone(), root);
        }

        volumes.check_inputs(&launch.spec.role.pod)?;
        Ok(volumes)
    }

    /// Shares a memory volume at the main container's `/dev/shm` with the gang, if NCCL needs that.
    /// Returns a notice if it is not possible, or if the volume loses its limit.
    pub(super) fn share_memory(&mut self, launch: &Launch) -> Option<String> {
        let mut mounts = launch.spec.role.pod.main_container().mounts.iter();
        let mount = mounts.find(|mount| Path::new(&mount.path) == Path::new(SHARED_MEMORY))?;
        let Ok(&Root::Memory { limit, .. }) = self.root(mount) else { return None };
        if !GangMemory::is_wanted(launch) {
            return None;
        }

        match GangMemory::join(launch, limit) {
            Ok(memory) => {
                self.gang_memory = Some((mount.volume.clone(), memory));
                limit.is_some().then(|| {
                    format!(
                        "the sizeLimit of volume {} is not enforced, because the replicas on a \
                         node share the volume for NCCL; its files count towards the memory limit",
                        mount.volume
                    )
                })
            }
            Err(error) => Some(format!(
                "NCCL will use neither NVLink nor shared memory between the replicas on node {}, \
                 because they cannot share volume {}: {error}",
                launch.node.name, mount.volume
            )),
        }
    }

    /// Returns where the content of a mount is on the host, unless it is in memory.
    pub(super) fn location(&self, mount: &VolumeMount) -> Option<PathBuf> {
        let (Root::Disk(root) | Root::Files(root) | Root::Host(root)) = self.root(mount).ok()?
        else {
            return None;
        };
        Some(root.join(&mount.sub_path).components().collect())
    }

    fn root(&self, mount: &VolumeMount) -> Result<&Root, Failure> {
        self.roots.get(&mount.volume).ok_or_else(|| {
            Failure::permanent(format!(
                "the mount at {} names the volume {}, which the pod does not have",
                mount.path, mount.volume
            ))
        })
    }

    /// Returns the host path for a container path, if it is inside this mount and the volume is on
    /// disk.
    pub(crate) fn host_path(&self, mount: &VolumeMount, path: &str) -> Option<PathBuf> {
        let (Root::Disk(root) | Root::Host(root)) = self.root(mount).ok()? else { return None };
        let root = fs::canonicalize(root.join(&mount.sub_path)).ok()?;
        let path = root.join(Path::new(path).strip_prefix(&mount.path).ok()?);
        // A link created by the container must not expose host files.
        Some(fs::canonicalize(path).ok().filter(|real| real.starts_with(&root)).unwrap_or_default())
    }

    /// Whether a mount cannot be written to.
    pub(super) fn is_read_only(&self, mount: &VolumeMount) -> bool {
        mount.read_only || self.read_only.contains(&mount.volume)
    }

    /// Whether a mount must leave the files of the host unchanged.
    pub(super) fn protects_host(&self, mount: &VolumeMount) -> bool {
        !self.is_own(mount)
            && !self.is_host_read_only
            && !self.write_protected.contains(&mount.volume)
            && (self.is_read_only(mount) || self.copy_on_write.contains_key(&mount.volume))
    }

    /// Returns a new directory for the changes to a mount, if they must not reach its volume.
    pub(super) fn scratch_for_changes(&self, mount: &VolumeMount) -> Option<PathBuf> {
        let parent = self.copy_on_write.get(&mount.volume)?;
        if self.is_read_only(mount) {
            return None;
        }
        Some(parent.join(self.private_views.fetch_add(1, Ordering::Relaxed).to_string()))
    }

    /// Whether a mount needs a namespace.
    pub(super) fn need(&self, mount: &VolumeMount) -> Result<Need, Failure> {
        let same = |path: &Path| {
            let source = path.join(&mount.sub_path);
            let source = fs::canonicalize(source);
            let target = fs::canonicalize(&mount.path);
            matches!((source, target), (Ok(source), Ok(target)) if source == target)
        };
        let is_plain = !self.is_read_only(mount) && !self.copy_on_write.contains_key(&mount.volume);
        Ok(match self.root(mount)? {
            Root::Host(path) if same(path) && is_plain => Need::None,
            Root::Host(path) if same(path) => Need::Preferred,
            Root::Memory { .. } if mount.path == SHARED_MEMORY && mount.sub_path.is_empty() => {
                Need::Preferred
            }
            _ => Need::Required,
        })
    }

    /// Whether the volume belongs to the replica, so that mount points may be created in it.
    pub(super) fn is_own(&self, mount: &VolumeMount) -> bool {
        !matches!(self.roots.get(&mount.volume), Some(Root::Host(_)))
    }

    /// Mounts the volumes in memory in the namespace of this thread.
    pub(super) fn mount_memory(&self) -> Result<(), Failure> {
        for (name, root) in &self.roots {
            let Root::Memory { at, limit } = root else {
                continue;
            };
            if let Some((shared, memory)) = &self.gang_memory
                && shared == name
            {
                muster_privileges::bind(&memory.path, at)
                    .or_transient(format!("cannot mount the memory of volume {name}"))?;
                continue;
            }

            let options = match limit {
                Some(bytes) => format!("mode=1777,size={bytes}"),
                None => "mode=1777".to_owned(),
            };
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
            mount(Some("muster"), at, Some("tmpfs"), flags, Some(options.as_str())).map_err(
                |error| {
                    Failure::transient(format!(
                        "cannot create the memory of volume {name} ({options}): {error}"
                    ))
                },
            )?;
        }
        Ok(())
    }

    /// Opens the source of a mount in the namespace of this thread.
    pub(super) fn open(&self, mount: &VolumeMount) -> Result<OwnedFd, Failure> {
        let root = match self.root(mount)? {
            Root::Disk(path)
            | Root::Memory { at: path, .. }
            | Root::Files(path)
            | Root::Host(path) => path,
        };
        let may_create = match self.root(mount)? {
            Root::Disk(_) | Root::Memory { .. } => true,
            // A missing file is a mistake in the manifest, unless the whole object is optional and
            // missing.
            Root::Files(path) => {
                fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
            }
            Root::Host(_) => !self.is_read_only(mount),
        };
        source::open(root, &mount.sub_path, may_create).map_err(|error| {
            Failure::permanent(match error {
                source::Error::Escapes => format!(
                    "subPath {:?} of volume {} leads out of the volume",
                    mount.sub_path, mount.volume
                ),
                source::Error::Open(path, error) => {
                    format!("volume {} cannot be opened: {}: {error}", mount.volume, path.display())
                }
            })
        })
    }
}

/// Checks the type of a hostPath, and creates the path if the type requests it.
fn check_host(name: &str, path: &Path, kind: HostPathKind) -> Result<(), Failure> {
    let fail = |problem: String| {
        let path = path.display();
        Err(Failure::permanent(format!("volume {name}: hostPath {path} {problem}")))
    };
    let missing = |advice: &str| {
        let cause = StartFailure::HostPathMissing {
            volume: name.to_owned(),
            path: path.display().to_string(),
        };
        fail(format!("does not exist on this node{advice}"))
            .map_err(|failure| Failure { cause: Some(cause), ..failure })
    };

    let create = |created: io::Result<()>| match created {
        Ok(()) => Ok(()),
        Err(error) => fail(format!("cannot be created: {error}")),
    };
    match (fs::metadata(path), kind) {
        (Ok(metadata), HostPathKind::Directory | HostPathKind::DirectoryOrCreate)
            if !metadata.is_dir() =>
        {
            fail("is not a directory".into())
        }
        (Ok(metadata), HostPathKind::File | HostPathKind::FileOrCreate) if !metadata.is_file() => {
            fail("is not a file".into())
        }
        (Ok(metadata), HostPathKind::Socket) if !metadata.file_type().is_socket() => {
            fail("is not a socket".into())
        }
        (Ok(metadata), HostPathKind::CharDevice) if !metadata.file_type().is_char_device() => {
            fail("is not a character device".into())
        }
        (Ok(metadata), HostPathKind::BlockDevice) if !metadata.file_type().is_block_device() => {
            fail("is not a block device".into())
        }
        (Ok(_), _) => Ok(()),
        (Err(error), _) if error.kind() != io::ErrorKind::NotFound => {
            fail(format!("cannot be inspected: {error}"))
        }
        (Err(_), HostPathKind::DirectoryOrCreate) => {
            create(DirBuilder::new().recursive(true).mode(0o755).create(path))
        }
        (Err(_), HostPathKind::FileOrCreate) => create(
            OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o644)
                .open(path)
                .map(drop),
        ),
        (Err(_), HostPathKind::Any | HostPathKind::Directory | HostPathKind::File) => {
            missing("; create it, or use the type DirectoryOrCreate")
        }
        (Err(_), HostPathKind::Socket | HostPathKind::CharDevice | HostPathKind::BlockDevice) => {
            missing("")
        }
    }
}
