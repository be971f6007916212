//! Volumes for containers that an engine runs, which mounts them itself.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;

use muster_model::{ContainerSpec, PodSpec, VolumeMount};

use super::{Root, SHARED_MEMORY, Volumes};
use crate::Failure;
use crate::monitor::Bind;
use crate::mounts::private;

/// The path and size limit in bytes of each private tmpfs.
type TmpfsMounts = Vec<(String, Option<u64>)>;

impl Volumes {
    /// Returns the bind mounts and tmpfs mounts for the engine to set up in a container.
    pub(crate) fn for_engine(
        &self,
        pod: &PodSpec,
        container: &ContainerSpec,
    ) -> Result<(Vec<Bind>, TmpfsMounts), Failure> {
        let mut binds = Vec::new();
        let mut memory = Vec::new();
        for mount in &container.mounts {
            match self.root(mount)? {
                // All containers share the host's `/dev/shm`.
                Root::Memory { .. } if mount.path == SHARED_MEMORY => continue,
                Root::Memory { limit, .. } if is_only_user(pod, mount) => {
                    memory.push((mount.path.clone(), *limit));
                    continue;
                }
                // The image may run as any user.
                Root::Disk(at) | Root::Memory { at, .. } => {
                    let _ = fs::set_permissions(at, Permissions::from_mode(0o777));
                }
                _ => {}
            }

            let mut source = self.path(mount)?;
            let mut read_only = self.is_read_only(mount);
            if let Some(scratch) = self.scratch_for_changes(mount) {
                match private::copy(source.as_ref(), &scratch) {
                    Ok(copy) => source = copy.display().to_string(),
                    Err(_) => read_only = true,
                }
            }

            binds.push(Bind { source, target: mount.path.clone(), read_only });
        }

        Ok((binds, memory))
    }

    /// The path of a mount's source. Links are followed within the volume only.
    fn path(&self, mount: &VolumeMount) -> Result<String, Failure> {
        let source = self.open(mount)?;
        let path = fs::read_link(format!("/proc/self/fd/{}", source.as_raw_fd()));
        let path = path.and_then(|path| {
            let text = path.into_os_string().into_string().ok().filter(|path| !path.contains(':'));
            text.ok_or_else(|| {
                io::Error::other(
                    "container engines accept no path with a colon, or that is not UTF-8",
                )
            })
        });
        path.map_err(|error| {
            Failure::permanent(format!("volume {} cannot be mounted: {error}", mount.volume))
        })
    }
}

/// Whether no other container mounts the volume.
fn is_only_user(pod: &PodSpec, mount: &VolumeMount) -> bool {
    let containers = pod.init_containers.iter().chain(&pod.containers);
    containers
        .flat_map(|container| &container.mounts)
        .filter(|other| other.volume == mount.volume)
        .count()
        < 2
}
