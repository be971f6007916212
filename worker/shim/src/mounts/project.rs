//! What a job in a private workspace finds at the path of the folder that was copied for it.
//!
//! Programs rely on writing there, as trials do that append to one file, so the path stays the
//! original, and only code that has been edited since is covered by that of the copy. A repetition
//! gets an overlay instead: its copy over the original, with a layer for its own writes.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_agent_core::launch::value_of;
use muster_model::{RELATIVE_TARGET, VolumeMount, VolumeSource};

use super::private::{mount_points, overlay};
use super::scratch::own_project;
use super::table::{Bind, MountTable, open_path};
use super::{Need, Volumes};
use crate::failure::Failure;
use crate::record::Launch;

/// Settings are not covered, because jobs also pass results to each other in such files.
const CODE_EXTENSIONS: [&str; 2] = ["py", "sh"];
const MAX_CODE_BYTES: u64 = 1_000_000;

/// A job's copy of a folder that its node also has.
#[derive(Debug)]
pub(crate) struct Project {
    pub(crate) original: PathBuf,
    pub(crate) copy: PathBuf,
    is_protected: bool,
    /// The volumes and Muster's own directories, which stay writable if they are in the original.
    writable: Vec<PathBuf>,
    /// The layer for what a repetition writes to the original's path.
    upper: PathBuf,
}

/// What the path of the original shows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum View {
    /// The original, which can be written to.
    #[default]
    Original,
    ReadOnly,
    Overlay,
}

impl Project {
    /// `directory` is the replica's directory.
    pub(crate) fn of(launch: &Launch, directory: &Path) -> Option<Self> {
        let (original, copy) = folders(launch).filter(|(original, _)| original.is_dir())?;
        let pod = &launch.spec.role.pod;
        let mut writable = vec![directory.to_owned(), launch.claims.clone()];
        writable.extend(copy.parent().map(Path::to_owned));
        for volume in &pod.volumes {
            if let VolumeSource::HostPath { path, .. } = &volume.source {
                writable.push(path.into());
            }
        }
        // Such a directory has the files of everything else that the program uses.
        let is_public = original.metadata().is_ok_and(|it| it.mode() & 0o1002 == 0o1002);
        let home = value_of(&launch.node.portable, "HOME");
        let has_home = home.is_some_and(|home| Path::new(home).starts_with(original));
        Some(Self {
            original: original.to_owned(),
            copy: copy.to_owned(),
            is_protected: pod.options().protects_original() && !is_public && !has_home,
            writable,
            upper: directory.join(own_project()),
        })
    }

    /// Mounts the view in this thread's namespace. `scratch` holds what that needs.
    pub(super) fn mount(&self, scratch: &Path) -> Result<View, Failure> {
        let failed = |error: io::Error| Failure::transient(error.to_string());
        let (files, links) = files_and_links(&self.copy);
        let mut shared = Vec::new();
        if self.is_protected {
            shared.extend(links.into_iter().chain(self.writable.iter().cloned()));
            shared.retain(|path| path.starts_with(&self.original) && path.exists());
            shared.sort();
            shared.dedup();
        }

        // All sources are opened first, because the view hides them.
        let mut binds: Vec<(OwnedFd, PathBuf, bool)> = Vec::new();
        let mut add = |source: &Path, target: &Path, read_only| {
            let source = open_path(source).map_err(|error| failed(error.into()))?;
            binds.push((source, target.to_owned(), read_only));
            Ok::<(), Failure>(())
        };
        let view = match self.is_protected.then(|| self.overlay(&shared, scratch)) {
            Some(Ok(merged)) => add(&merged, &self.original, false).map(|()| View::Overlay)?,
            Some(Err(_)) => add(&self.original, &self.original, true).map(|()| View::ReadOnly)?,
            None => View::Original,
        };
        for path in &shared {
            add(path, path, false)?;
        }
        if view != View::Overlay {
            for path in files.iter().filter(|path| self.is_edited_code(path)) {
                add(&self.copy.join(path), &self.original.join(path), false)?;
            }
        }

        let mut table = MountTable::new(scratch)?;
        for (source, target, read_only) in &binds {
            table.bind(target, &Bind { source, own: false, read_only: *read_only })?;
        }
        table.finish().map(|_| view)
    }

    fn overlay(&self, shared: &[PathBuf], scratch: &Path) -> io::Result<PathBuf> {
        // The overlay would hide a mount, unless it is bound again with a shared path.
        let is_hidden = |point: &PathBuf| {
            let is_inside = *point != self.original && point.starts_with(&self.original);
            is_inside && !shared.iter().any(|path| point.starts_with(path))
        };
        if mount_points()?.iter().any(is_hidden) {
            return Err(io::Error::other("it contains mounts"));
        }
        // In the overlay, the copy's links to shared paths would point to themselves.
        let points = scratch.join("points");
        fs::create_dir_all(&points)?;
        for path in shared {
            let inside = path.strip_prefix(&self.original).map_err(io::Error::other)?;
            create_point(&points.join(inside), path.is_dir())?;
        }
        overlay(&[&points, &self.copy, &self.original], &self.upper, scratch)
    }

    fn is_edited_code(&self, path: &Path) -> bool {
        let read = |folder: &Path| {
            let file = folder.join(path);
            let found = file.symlink_metadata().ok()?;
            (found.is_file() && found.len() <= MAX_CODE_BYTES).then(|| fs::read(file).ok())?
        };
        path.extension().is_some_and(|found| CODE_EXTENSIONS.iter().any(|known| found == *known))
            && read(&self.original).zip(read(&self.copy)).is_some_and(|(now, own)| now != own)
    }

    /// Warns a repetition that has not got its overlay.
    pub(crate) fn notice(&self, view: View) -> Option<String> {
        (view == View::ReadOnly).then(|| {
            format!(
                "{} is read-only for this job, because no overlay can be mounted on it; write to \
                 relative paths, or use --share",
                self.original.display()
            )
        })
    }
}

/// Returns the original folder, which this node may lack, and its copy.
fn folders(launch: &Launch) -> Option<(&Path, &Path)> {
    let original = Path::new(launch.spec.role.pod.options().original_folder()?);
    original.parent()?;
    Some((original, Path::new(launch.spec.submit_dir.as_deref()?)))
}

/// Returns the paths at which a volume is mounted. One in the job's folder moves with that folder,
/// and gets its mount point, so that the folder need not be covered.
pub(super) fn targets(launch: &Launch, mount: &VolumeMount, volumes: &Volumes) -> Vec<PathBuf> {
    let path: PathBuf = Path::new(&mount.path).components().collect();
    let is_relative = mount.path.contains(RELATIVE_TARGET);
    let is_directory = volumes.location(mount).is_none_or(|source| !source.is_file());
    let Some((original, copy)) = folders(launch) else {
        let folder = launch.spec.submit_dir.as_deref().map(Path::new);
        if is_relative && folder.is_some_and(|it| it.is_dir() && path.starts_with(it)) {
            // Without it, the mount says what is wrong.
            let _ = create_point(&path, is_directory);
        }
        return vec![path];
    };

    let inside = path.strip_prefix(original).ok().filter(|inside| inside.file_name().is_some());
    let Some(moved) = inside.map(|inside| copy.join(inside)) else { return vec![path] };
    // A host path at its own place is in the copy already.
    if !is_relative && !matches!(volumes.need(mount), Ok(Need::Required)) {
        return vec![path];
    }
    let has_point = create_point(&moved, is_directory).is_ok();
    match (is_relative, has_point) {
        (true, _) if !path.exists() => vec![moved],
        (false, false) => vec![path],
        _ => vec![moved, path],
    }
}

fn create_point(path: &Path, is_directory: bool) -> io::Result<()> {
    if is_directory {
        return fs::create_dir_all(path);
    }
    if !path.is_file() {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        File::create(path)?;
    }
    Ok(())
}

/// Returns the relative paths of the files in a folder, and the targets of its links.
fn files_and_links(root: &Path) -> (Vec<PathBuf>, Vec<PathBuf>) {
    let mut files = Vec::new();
    let mut links = Vec::new();
    // Other replicas may be changing the copy.
    for entry in muster_disk::walk_inside(root).flatten() {
        if entry.metadata.is_symlink() {
            links.extend(fs::read_link(entry.path));
        } else if !entry.metadata.is_dir() {
            files.push(entry.relative);
        }
    }
    (files, links)
}
