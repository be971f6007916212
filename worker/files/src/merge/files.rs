//! Reads and changes a node's copy of a folder. Everything here blocks, and runs with the job's
//! rights.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use muster_folders::outputs::{CopyRecords, Scan, modification_time, with_path};
use muster_model::Generation;
use muster_outputs::Class;
use muster_outputs::versions::{Change, Choices, Kind, Version, Versions, is_within};

/// The directory in the root where files from other nodes wait for their place.
pub(super) const INCOMING_DIR: &str = ".muster-incoming";
/// The directory in the copy with the files that other nodes' files have replaced.
pub const REPLACED_DIR: &str = ".muster-replaced";
/// The directory in a claim's [`REPLACED_DIR`] with the files that the job has not written. They
/// may be the user's only copies, so none is ever removed.
pub const ORIGINALS_DIR: &str = "originals";
/// The number of restarts whose replaced files are kept.
const KEPT_RESTARTS: usize = 10;
/// The number of jobs whose replaced files a claim keeps.
const KEPT_JOBS: usize = 10;
const OWNER_MAY_READ: u32 = 0o400;

/// Returns the name of [`INCOMING_DIR`]. `job` is given if several jobs use the root.
pub(super) fn incoming_name(job: Option<&str>) -> String {
    job.map_or_else(|| INCOMING_DIR.to_owned(), |job| format!("{INCOMING_DIR}-{job}"))
}

/// Returns what a job has changed in a copy, and the paths that are left out because the job itself
/// cannot read them.
pub(super) fn scan(root: &Path, records: &CopyRecords) -> io::Result<(Versions, Vec<PathBuf>)> {
    let mut versions = Versions::default();
    let mut unreadable = Vec::new();
    let scan = Scan { root, top: Path::new(""), records, is_wanted: Class::is_merged };
    scan.run(&mut |found| {
        let is_file = matches!(found.version.kind, Kind::File { .. });
        if found.is_closed || (is_file && found.mode & OWNER_MAY_READ == 0) {
            unreadable.push(found.path);
        } else if !found.is_sent {
            versions.0.insert(found.path, found.version);
        }
        Ok(())
    })?;
    Ok((versions, unreadable))
}

/// Whether a directory belongs to its node alone, or is closed to the job itself.
fn is_skipped(directory: &Path) -> bool {
    let name = directory.file_name().unwrap_or_default();
    !Class::of_directory(name, |marker| directory.join(marker).exists()).is_merged()
        || fs::read_dir(directory).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

/// Leaves out what would go into a directory that belongs to this node alone.
pub(super) fn without_skipped(root: &Path, name: &Path, mut choices: Choices) -> Choices {
    let parents: BTreeSet<&Path> =
        choices.keys().flat_map(|path| path.ancestors().skip(1)).collect();
    let mut skipped = BTreeSet::new();
    for parent in parents {
        if !parent.as_os_str().is_empty() && parent != name && is_skipped(&root.join(parent)) {
            skipped.insert(parent.to_owned());
        }
    }
    choices.retain(|path, _| !is_within(path, |parent| skipped.contains(parent)));
    choices
}

/// Whether the file of a version is gone, as it can be in a claim that other jobs are using.
pub(super) fn has_vanished(root: &Path, path: &Path, version: &Version) -> bool {
    matches!(version.kind, Kind::File { .. }) && fs::symlink_metadata(root.join(path)).is_err()
}

/// Returns the record of a merge, with the times of this node's files.
pub(super) fn record(root: &Path, choices: Choices) -> io::Result<Versions> {
    let mut versions = Versions::default();
    for (path, choice) in choices {
        let mut version = Version { modified: 0, ..choice.version };
        if matches!(version.kind, Kind::File { .. }) {
            version.modified = modification_time(&fs::symlink_metadata(root.join(&path))?);
        }
        versions.0.insert(path, version);
    }
    Ok(versions)
}

/// A change, with the path of its new file in [`INCOMING_DIR`] if it has one.
#[derive(Debug)]
pub(super) struct Staged {
    pub(super) change: Change,
    pub(super) file: Option<PathBuf>,
}

/// A job that shares the root with others.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClaimUser<'a> {
    /// Names the job's own directories.
    pub(super) job: &'a str,
    pub(super) written: &'a Versions,
}

impl ClaimUser<'_> {
    /// Whether the entry at a path may hold data that is not the job's, as any directory may.
    pub(super) fn is_original(self, path: &Path) -> bool {
        !self.written.0.get(path).is_some_and(|version| version.kind.is_file_or_link())
    }
}

/// Applies changes to a copy. A file is replaced atomically, so an interruption loses none.
#[derive(Debug)]
pub(super) struct Installation<'a> {
    pub(super) root: &'a Path,
    pub(super) name: &'a Path,
    pub(super) claim: Option<ClaimUser<'a>>,
    pub(super) generation: Generation,
}

impl Installation<'_> {
    /// Returns the paths whose earlier files were kept.
    pub(super) fn run(&self, changes: &[Staged]) -> io::Result<Vec<PathBuf>> {
        let is_deletion = |staged: &&Staged| staged.change.kind == Kind::Deleted;
        let deletions = changes.iter().rev().filter(is_deletion);
        let writes = changes.iter().filter(|staged| !is_deletion(staged));

        let mut kept = Vec::new();
        for staged in deletions.chain(writes) {
            let path = &staged.change.path;
            if self.apply(staged).map_err(with_path(path))? {
                kept.push(path.strip_prefix(self.name).unwrap_or(path).to_owned());
            }
        }

        muster_disk::remove_tree(&self.root.join(incoming_name(self.job())))?;
        if !kept.is_empty() {
            self.remove_oldest_replaced()?;
            self.remove_oldest_jobs()?;
        }
        Ok(kept)
    }

    /// Returns whether the earlier file was kept.
    fn apply(&self, staged: &Staged) -> io::Result<bool> {
        let Change { path, kind, keeps_own, .. } = &staged.change;
        let target = self.root.join(path);
        let parent = path.parent().unwrap_or(Path::new(""));
        if is_within(parent, |parent| self.root.join(parent).is_symlink()) {
            return match kind {
                Kind::Deleted => Ok(false),
                _ => Err(io::Error::other("one of its directories is a link on this node")),
            };
        }

        let existing = fs::symlink_metadata(&target).ok();
        let is_directory = existing.as_ref().is_some_and(Metadata::is_dir);
        if is_directory && *kind == Kind::Deleted {
            // It stays if it holds something that is not merged, such as a cache.
            let _ = fs::remove_dir(&target);
            return Ok(false);
        }
        if is_directory && *kind == Kind::Directory {
            return Ok(false);
        }

        let is_kept = is_directory || (existing.is_some() && *keeps_own);
        if is_directory {
            fs::rename(&target, self.place_to_keep(path)?)?;
        } else if is_kept {
            match fs::hard_link(&target, self.place_to_keep(path)?) {
                // An interrupted merge has kept it.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                // The kernel lets an account rename more files of others than it may link.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    fs::rename(&target, self.place_to_keep(path)?)?;
                }
                linked => linked?,
            }
        }

        let incoming = self.root.join(incoming_name(self.job()));
        let new = incoming.join(staged.file.as_deref().unwrap_or(Path::new("link")));
        match kind {
            Kind::File { .. } => {}
            Kind::Link(to) => symlink(to, &new)?,
            Kind::InnerLink(to) => symlink(self.root.join(to), &new)?,
            Kind::Directory | Kind::Deleted => {
                if fs::symlink_metadata(&target).is_ok() {
                    fs::remove_file(&target)?;
                }
                if *kind == Kind::Directory {
                    fs::create_dir_all(&target)?;
                }
                return Ok(is_kept);
            }
        }
        fs::create_dir_all(self.root.join(parent))?;
        fs::rename(new, target)?;
        Ok(is_kept)
    }

    fn job(&self) -> Option<&str> {
        self.claim.map(|claim| claim.job)
    }

    fn replaced(&self) -> PathBuf {
        self.root.join(self.name).join(REPLACED_DIR).join(self.job().unwrap_or_default())
    }

    fn place_to_keep(&self, path: &Path) -> io::Result<PathBuf> {
        let of_job = match self.claim.filter(|claim| claim.is_original(path)) {
            Some(claim) => self.root.join(REPLACED_DIR).join(ORIGINALS_DIR).join(claim.job),
            None => self.replaced(),
        };
        let directory = of_job.join(format!("before-{}", self.generation));
        let place = match path.strip_prefix(self.name) {
            Ok(inside) => directory.join(inside),
            Err(_) => directory.join("parent-folder").join(path),
        };
        fs::create_dir_all(place.parent().unwrap_or(&directory))?;
        Ok(place)
    }

    fn remove_oldest_replaced(&self) -> io::Result<()> {
        let mut restarts = Vec::new();
        for entry in muster_disk::entries(&self.replaced())? {
            let name = entry.file_name();
            let number = name.to_str().and_then(|name| name.strip_prefix("before-"));
            if let Some(generation) = number.and_then(|number| number.parse::<u64>().ok()) {
                restarts.push((generation, entry.path()));
            }
        }
        restarts.sort();
        restarts
            .iter()
            .rev()
            .skip(KEPT_RESTARTS)
            .try_for_each(|(_, path)| muster_disk::remove_tree(path))
    }

    fn remove_oldest_jobs(&self) -> io::Result<()> {
        let Some(own) = self.job() else { return Ok(()) };
        let mut others = Vec::new();
        for entry in fs::read_dir(self.root.join(REPLACED_DIR))? {
            let entry = entry?;
            if entry.file_name() != own && entry.file_name() != ORIGINALS_DIR {
                others.push((entry.metadata()?.modified()?, entry.path()));
            }
        }
        others.sort();
        for (_, path) in others.iter().rev().skip(KEPT_JOBS - 1) {
            // It may belong to another account, whose next merge removes it.
            let _ = muster_disk::remove_tree(path);
        }
        Ok(())
    }
}
