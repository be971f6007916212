//! Mounts an image as the root file system of a container.
//!
//! The layers are combined by overlayfs with a writable directory of the replica. From the host,
//! the container sees devices, processes, the network configuration, the replica's directory, the
//! submit directory and its volumes.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};

use super::table::{self, Bind, MountTable};
use crate::failure::{Failure, OrFailure};
use crate::monitor;
use crate::record::ImagePlan;

/// The folder of an overlay with the files that the container has written.
pub(super) const UPPER_DIR: &str = "upper";

/// Host directories that every container sees, in addition to `/proc`.
const SYSTEM_DIRS: [&str; 2] = ["/dev", "/sys"];
/// The host's network configuration.
const NETWORK_FILES: [&str; 3] = ["/etc/resolv.conf", "/etc/hostname", "/etc/hosts"];

/// A host path to mount, opened before the root is replaced.
struct HostMount {
    source: OwnedFd,
    target: PathBuf,
    read_only: bool,
}

impl HostMount {
    fn open(source: &Path, target: &Path, read_only: bool) -> Result<Self, Failure> {
        let source = table::open_path(source)
            .or_transient(format!("{} cannot be opened", source.display()))?;
        Ok(Self { source, target: target.to_owned(), read_only })
    }
}

/// Replaces the root of this thread's namespace with an image. `directory` is the replica's
/// directory, and `backing` a subdirectory for the container's writes. Returns the table for
/// further mounts, in which any mount point may be created. `mounted` is the image's root if it is
/// already mounted.
pub(super) fn enter(
    image: &ImagePlan,
    mounted: Option<&Path>,
    binds: &[monitor::Bind],
    directory: &Path,
    backing: &Path,
) -> Result<MountTable, Failure> {
    let mut host_mounts = vec![HostMount::open(directory, directory, false)?];
    let submitted = image.submit_dir.as_deref().filter(|folder| folder.is_dir());
    let submitted = submitted.map(|folder| HostMount::open(folder, folder, false)).transpose()?;
    for path in SYSTEM_DIRS.into_iter().chain(NETWORK_FILES).filter(|path| Path::new(path).exists())
    {
        host_mounts.push(HostMount::open(
            path.as_ref(),
            path.as_ref(),
            NETWORK_FILES.contains(&path),
        )?);
    }

    for bind in binds {
        host_mounts.push(HostMount::open(
            bind.source.as_ref(),
            bind.target.as_ref(),
            bind.read_only,
        )?);
    }

    let root = backing.join("root");
    match mounted {
        // A user namespace cannot make an inherited mount its root, only a copy of it.
        Some(mounted) => fs::create_dir_all(&root)
            .and_then(|()| muster_privileges::bind(mounted, &root))
            .or_transient("cannot mount the image")?,
        None => overlay(image, &root, backing, MsFlags::empty())?,
    }

    let replaced = mount_proc(&root).and_then(|()| MountTable::in_new_root(&root, backing));
    let mut table = replaced.or_transient("the image cannot become the container's root")?;
    for volume in &image.volumes {
        // If this fails, the program that needs the directory reports it.
        let _ = fs::create_dir_all(Path::new("/").join(volume));
    }

    // The submit directory must not hide a directory of the image.
    host_mounts.extend(submitted.filter(|host_mount| !host_mount.target.exists()));
    for host_mount in &host_mounts {
        // Remove a dangling link, such as one to a systemd file that is not in the image.
        if fs::read_link(&host_mount.target).is_ok() && !host_mount.target.exists() {
            let _ = fs::remove_file(&host_mount.target);
        }
        let bind = Bind { source: &host_mount.source, own: false, read_only: host_mount.read_only };
        table.bind(&host_mount.target, &bind).map_err(|failure| Failure {
            reason: format!(
                "{} cannot be mounted in the image: {}",
                host_mount.target.display(),
                failure.reason
            ),
            ..failure
        })?;
    }

    Ok(table)
}

/// Mounts `/proc`. This must come first, because bind mounts refer to their sources through it.
fn mount_proc(root: &Path) -> io::Result<()> {
    let target = root.join("proc");
    if !fs::symlink_metadata(&target).is_ok_and(|found| found.is_dir()) {
        let _ = fs::remove_file(&target);
        fs::create_dir(&target)?;
    }
    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    Ok(mount(Some("/proc"), &target, None::<&str>, flags, None::<&str>)?)
}

/// Mounts the layers at `root`, with directories for changes in `backing`.
pub(crate) fn overlay(
    image: &ImagePlan,
    root: &Path,
    backing: &Path,
    flags: MsFlags,
) -> Result<(), Failure> {
    let failed = |context: &str, error: &dyn std::fmt::Display| {
        Failure::transient(format!("{context}: {error}"))
    };
    let upper = backing.join(UPPER_DIR);
    let work = backing.join("work");
    let empty = backing.join("empty");
    for folder in [root, &upper, &work, &empty] {
        fs::create_dir_all(folder).map_err(|error| failed("cannot create a directory", &error))?;
    }

    // Pass the layers by descriptor: the kernel accepts only one page of options, and no colons in
    // paths.
    let open =
        |path: &PathBuf| File::open(path).map_err(|error| failed("a layer is missing", &error));
    let layers: Vec<File> = image.layers.iter().rev().map(open).collect::<Result<_, _>>()?;
    let empty = open(&empty)?;
    let name = |file: &File| format!("/proc/self/fd/{}", file.as_raw_fd());
    let lower = match layers.as_slice() {
        [] => name(&empty),
        layers => layers.iter().map(name).collect::<Vec<_>>().join(":"),
    };

    let attempt = || {
        let upper = File::open(&upper)?;
        let work = File::open(&work)?;
        let mut options =
            format!("lowerdir={lower},upperdir={},workdir={}", name(&upper), name(&work));
        if !rustix::process::geteuid().is_root() {
            options += ",userxattr";
        }
        let kind = Some("overlay");
        mount(kind, root, kind, flags, Some(options.as_str())).map_err(io::Error::from)
    };

    let Err(first) = attempt() else { return Ok(()) };
    // Some file systems cannot be an upper layer, such as the overlay of the agent's own container.
    // A tmpfs can.
    let in_memory =
        mount(Some("muster"), backing, Some("tmpfs"), MsFlags::empty(), Some("mode=700"));
    let retried = in_memory.map_err(io::Error::from).and_then(|()| {
        [root, &upper, &work].into_iter().try_for_each(fs::create_dir_all)?;
        attempt()
    });

    retried.map_err(|_| {
        failed(
            "the kernel cannot mount the image with overlayfs; name a container engine with \
            --engine",
            &first,
        )
    })
}
