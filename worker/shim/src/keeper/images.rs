//! Mounts the images of a confined replica. Only root can read their layers.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};

use muster_agent_core::launch::value_of;
use muster_privileges::Account;
use nix::mount::MsFlags;
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

use crate::failure::Failure;
use crate::mounts::overlay;
use crate::record::{Launch, OVERLAYS_DIR};
use crate::remote_shell::AGENT_SOCKET;

/// The mount points of the images, in the replica's directory.
const ROOTS_DIR: &str = "roots";

/// Directories in which the shim creates mount points and links for the network and the GPU driver.
const SYSTEM_DIRS: [&str; 6] = ["/etc", "/run", "/tmp", "/usr/bin", "/usr/lib", "/usr/lib64"];

/// Returns where the keeper has mounted the image of a container.
pub(crate) fn root_of(directory: &Path, index: usize) -> PathBuf {
    directory.join(ROOTS_DIR).join(index.to_string())
}

pub(super) fn mount_all(
    directory: &Path,
    launch: &Launch,
    account: &Account,
) -> Result<(), Failure> {
    let pod = &launch.spec.role.pod;
    let kernels = crate::kernels::cache_of(directory);
    let containers = pod.init_containers.iter().chain(&pod.containers).zip(&launch.containers);
    for (index, (container, plan)) in containers.enumerate() {
        let Some(image) = &plan.image else { continue };
        let failed = |error: io::Error| {
            Failure::transient(format!("cannot prepare image {}: {error}", container.image))
        };
        let root = root_of(directory, index);
        let overlays = directory.join(OVERLAYS_DIR);
        muster_disk::create_private_dir(&overlays).map_err(failed)?;
        // An image may contain device files and setuid programs.
        let flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID;
        overlay(image, &root, &overlays.join(index.to_string()), flags)?;

        let mut written: Vec<&Path> = SYSTEM_DIRS.into_iter().map(Path::new).collect();
        written.extend([directory, Path::new(&image.working_dir)]);
        written.extend(launch.lent_credentials());
        written.extend(kernels.as_deref());
        written.extend(image.submit_dir.as_deref());
        written.extend(image.volumes.iter().map(Path::new));
        written.extend(container.working_dir.iter().map(Path::new));
        written.extend(container.mounts.iter().map(|mount| Path::new(&mount.path)));
        written.extend(launch.spec.role.files.iter().map(|file| Path::new(&file.path)));
        written.extend(value_of(&launch.node.agent, AGENT_SOCKET).map(Path::new));
        written.extend(value_of(&plan.toolbox.variables, "HOME").map(Path::new));
        give_directories(&root, &written, account).map_err(failed)?;
    }
    Ok(())
}

/// Gives the account those of the image's directories that lead to `paths`, so that it can create
/// mount points and write to its working directory. Only the replica's overlay changes.
fn give_directories(root: &Path, paths: &[&Path], account: &Account) -> io::Result<()> {
    let root = File::open(root)?;
    let directories: BTreeSet<&Path> = paths.iter().copied().flat_map(Path::ancestors).collect();
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    for path in directories {
        // The shim creates the missing ones.
        if let Ok(directory) = openat2(&root, path, flags, Mode::empty(), resolve) {
            fchown(&directory, Some(account.uid), Some(account.gid))?;
        }
    }
    Ok(())
}
