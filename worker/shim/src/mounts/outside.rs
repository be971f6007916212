//! Mounts a repetition's own directories over those that its run has written to outside the
//! project. They are not overlays, which cannot cover a directory that has mounts, and would show
//! the results of later runs.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use muster_model::VolumeSource;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};

use super::scratch::own_outside;
use super::table::{Bind, MountTable, open_path};
use crate::failure::Failure;
use crate::originals::{ANNOTATION, Originals, Shown};
use crate::record::Launch;

/// The directories that a repetition must not write to.
#[derive(Debug)]
pub(crate) struct Outside {
    originals: Originals,
    /// Holds the repetition's own directories, by their absolute paths.
    storage: PathBuf,
    /// The volumes that the run has written to. The replicas may exchange files there.
    volumes: Vec<PathBuf>,
}

impl Outside {
    /// `directory` is the replica's directory.
    pub(crate) fn of(launch: &Launch, directory: &Path) -> Result<Option<Self>, Failure> {
        let pod = &launch.spec.role.pod;
        let invalid = |error| Failure::permanent(format!("the annotation {ANNOTATION}: {error}"));
        let Some(mut originals) = Originals::of(pod).map_err(invalid)? else { return Ok(None) };

        // Volumes and Muster's own directories stay as they are.
        let mut shared = vec![directory, &launch.claims];
        shared.extend(launch.spec.submit_dir.as_deref().and_then(|it| Path::new(it).parent()));
        let mut volumes = Vec::new();
        for volume in &pod.volumes {
            if let VolumeSource::HostPath { path, .. } = &volume.source {
                shared.push(path.as_ref());
                volumes.extend(fs::canonicalize(path));
            }
        }
        volumes.retain(|volume| originals.protected().any(|path| path.starts_with(volume)));
        originals.shared.extend(shared.into_iter().flat_map(Path::canonicalize));
        let project = pod.options().original_folder();
        originals.inputs.extend(project.into_iter().flat_map(fs::canonicalize));
        Ok(Some(Self { originals, storage: directory.join(own_outside()), volumes }))
    }

    /// Mounts the directories in this thread's namespace, and returns warnings about those that it
    /// cannot protect. `scratch` holds what that needs.
    pub(super) fn mount(&self, scratch: &Path) -> Vec<String> {
        let warn = |root| {
            let failure = self.cover(root, scratch).err()?;
            Some(warning(root, &failure.reason))
        };
        self.originals.roots().into_iter().filter_map(warn).chain(self.volume_warnings()).collect()
    }

    /// Returns the warnings for a replica that has no mount namespace.
    pub(super) fn warnings(&self, reason: &str) -> Vec<String> {
        let roots = self.originals.roots().into_iter();
        roots.map(|root| warning(root, reason)).chain(self.volume_warnings()).collect()
    }

    fn volume_warnings(&self) -> impl Iterator<Item = String> {
        self.volumes.iter().map(|path| warning(path, "a repetition has the same volumes"))
    }

    fn cover(&self, root: &Path, scratch: &Path) -> Result<(), Failure> {
        let failed = |error: io::Error| Failure::transient(error.to_string());
        let open = |path: &Path| open_path(path).map_err(|error| failed(error.into()));
        let view = self.originals.view(root).map_err(failed)?;
        let own: PathBuf = self.storage.iter().chain(root.iter().skip(1)).collect();
        create_directory(&own).map_err(failed)?;
        let mut bound = Vec::new();
        for (name, shown) in view {
            if shown == Shown::Own {
                create_directory(&own.join(name)).map_err(failed)?;
            } else if create_placeholder(&root.join(&name), &own.join(&name)).map_err(failed)? {
                bound.push((name, shown == Shown::ReadOnly));
            }
        }

        // The descriptor still leads to the original once that is covered.
        let original = open(root)?;
        let hidden = PathBuf::from(format!("/proc/self/fd/{}", original.as_raw_fd()));
        let mut table = MountTable::new(scratch)?;
        table.bind(root, &Bind { source: &open(&own)?, own: true, read_only: false })?;
        for (name, read_only) in bound {
            // An entry that is gone by now leaves its empty mount point.
            let Ok(source) = &open(&hidden.join(&name)) else { continue };
            table.bind(&root.join(name), &Bind { source, own: false, read_only })?;
        }
        table.finish().map(drop)
    }
}

fn warning(root: &Path, reason: &str) -> String {
    format!(
        "the repeated run has written to {}, and this job may overwrite the files there: {reason}",
        root.display()
    )
}

fn create_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    // The container may run as any user.
    fs::set_permissions(path, Permissions::from_mode(0o777))
}

/// Creates the mount point for an entry, or the copy of a link. Returns whether it needs a mount.
fn create_placeholder(original: &Path, path: &Path) -> io::Result<bool> {
    // An earlier generation may have replaced a link.
    if path.symlink_metadata().is_ok() {
        return Ok(false);
    }
    if original.is_symlink() {
        symlink(original.read_link()?, path)?;
    } else if original.is_dir() {
        fs::create_dir(path)?;
    } else {
        File::create(path)?;
    }
    let epoch = Timespec { tv_sec: 0, tv_nsec: 0 };
    let times = Timestamps { last_access: epoch, last_modification: epoch };
    utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(!original.is_symlink())
}

/// Whether an entry of [`own_outside`] only stands for an original, and is no output.
pub fn is_placeholder(entry: &fs::Metadata) -> bool {
    (entry.is_symlink() || entry.len() == 0)
        && entry.modified().is_ok_and(|time| time == std::time::UNIX_EPOCH)
}
