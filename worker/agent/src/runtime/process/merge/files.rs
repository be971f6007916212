//! Reads and changes a node's copy of a folder. Everything here blocks, and runs with the job's
//! rights.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use muster_folders::{EntryKind, List};
use muster_model::{CheckpointId, Fence, Generation};

use super::versions::{Change, Choices, Kind, Version, Versions, is_within};
use crate::runtime::process::set_aside::{SKIPPED_MARKERS, SKIPPED_NAMES};
use crate::runtime::process::sweep::remove_directory;

/// The directory in the root where files from other nodes wait for their place.
pub(super) const INCOMING_DIR: &str = ".muster-incoming";
/// The directory in the copy with the files that other nodes' files have replaced.
pub(super) const REPLACED_DIR: &str = ".muster-replaced";
/// The number of restarts whose replaced files are kept.
const KEPT_RESTARTS: usize = 10;
const OWNER_MAY_READ: u32 = 0o400;
/// Muster's own directories, and the module's unfinished checkpoints.
const SKIPPED_PREFIXES: [&str; 3] = [".muster-", ".staging-step-", ".unused-step-"];

/// A search for what a job has changed in a copy.
#[derive(Debug)]
pub(super) struct Scan<'a> {
    /// The copy's parent directory, to which a job writes with `../`.
    pub(super) root: &'a Path,
    /// The name of the copy in the root.
    pub(super) name: &'a Path,
    pub(super) sent: Option<&'a List>,
    /// When the files that were sent had been written.
    pub(super) unpacked: SystemTime,
    /// The result of the node's latest merge.
    pub(super) merged: &'a Versions,
    pub(super) last_start: Option<Fence>,
    pub(super) node: &'a str,
}

impl Scan<'_> {
    /// Also returns the paths that are left out because the job itself cannot read them.
    pub(super) fn run(&self) -> io::Result<(Versions, Vec<PathBuf>)> {
        let mut unreadable = Vec::new();
        let mut versions = Versions::default();
        let mut found = BTreeSet::new();
        let mut skipped = BTreeSet::new();
        let mut directories = vec![PathBuf::new()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(self.root.join(&directory))? {
                let entry = entry?;
                let path = directory.join(entry.file_name());
                let metadata = entry.metadata()?;
                if metadata.is_dir() && path != self.name && is_skipped(&entry.path()) {
                    if is_closed(&entry.path()) {
                        unreadable.push(path.clone());
                    }
                    skipped.insert(path);
                    continue;
                }
                if metadata.is_dir() {
                    directories.push(path.clone());
                }
                if metadata.is_file() && metadata.mode() & OWNER_MAY_READ == 0 {
                    unreadable.push(path.clone());
                }
                if let Some(version) = self.version_of(&path, &metadata)? {
                    versions.0.insert(path.clone(), version);
                }
                found.insert(path);
            }
        }

        let sent = self.sent.map_or(&[][..], List::entries);
        let sent = sent.iter().map(|entry| self.name.join(&entry.path));
        for path in sent.chain(self.merged.0.keys().cloned()) {
            if !found.contains(&path) && !is_within(&path, |parent| skipped.contains(parent)) {
                let version = self.version(&path, Kind::Deleted, 0);
                versions.0.insert(path, version);
            }
        }
        Ok((versions, unreadable))
    }

    /// Returns `None` for what was sent, and for unreadable files, sockets, pipes and devices.
    fn version_of(&self, path: &Path, metadata: &Metadata) -> io::Result<Option<Version>> {
        if !self.merged.0.contains_key(path) && self.was_sent(path, metadata)? {
            return Ok(None);
        }

        let kind = if metadata.is_dir() {
            Kind::Directory
        } else if metadata.is_file() && metadata.mode() & OWNER_MAY_READ != 0 {
            Kind::File { size: metadata.len() }
        } else if metadata.is_symlink() {
            let target = fs::read_link(self.root.join(path))?;
            match target.strip_prefix(self.root) {
                Ok(inside) => Kind::InnerLink(inside.as_os_str().to_owned()),
                Err(_) => Kind::Link(target.as_os_str().to_owned()),
            }
        } else {
            return Ok(None);
        };
        Ok(Some(self.version(path, kind, modification_time(metadata))))
    }

    /// Returns the merged version if it is unchanged, or else one of the node's latest start.
    fn version(&self, path: &Path, kind: Kind, modified: i64) -> Version {
        let merged = self.merged.0.get(path);
        match merged {
            Some(merged) if merged.kind == kind && merged.modified == modified => merged.clone(),
            _ => Version {
                kind,
                fence: self.last_start,
                writer: self.node.to_owned(),
                holder: self.node.to_owned(),
                modified,
                is_per_node: merged.is_some_and(|merged| merged.is_per_node),
            },
        }
    }

    fn was_sent(&self, path: &Path, metadata: &Metadata) -> io::Result<bool> {
        if path == self.name {
            return Ok(true);
        }
        let (Some(sent), Ok(inside)) = (self.sent, path.strip_prefix(self.name)) else {
            return Ok(false);
        };
        Ok(match sent.get(inside) {
            None => false,
            Some(EntryKind::Directory) => metadata.is_dir(),
            Some(EntryKind::Link(_)) => sent.has(inside, &self.root.join(path)),
            Some(EntryKind::File { content, .. }) => {
                // The time spares a restart from reading all that was sent.
                metadata.is_file()
                    && metadata.len() == content.size()
                    && (metadata.modified()? < self.unpacked
                        || sent.has(inside, &self.root.join(path)))
            }
        })
    }
}

/// Whether a directory belongs to its node alone, or is closed to the job itself.
fn is_skipped(directory: &Path) -> bool {
    let name = directory.file_name().unwrap_or_default();
    SKIPPED_PREFIXES.iter().any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()))
        || SKIPPED_NAMES.iter().any(|skipped| name == *skipped)
        || name.to_str().and_then(CheckpointId::of_folder).is_some()
        || SKIPPED_MARKERS.iter().any(|marker| directory.join(marker).exists())
        || is_closed(directory)
}

fn is_closed(directory: &Path) -> bool {
    fs::read_dir(directory).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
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

/// Returns 0 for anything but a regular file.
fn modification_time(metadata: &Metadata) -> i64 {
    if !metadata.is_file() {
        return 0;
    }
    metadata.mtime().wrapping_mul(1_000_000_000).wrapping_add(metadata.mtime_nsec())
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

/// Returns the absolute paths of the files that a node has only because of a merge.
pub(super) fn received(root: &Path, merged: &Versions, node: &str) -> BTreeSet<PathBuf> {
    let mut paths = BTreeSet::new();
    for (path, version) in merged.0.iter().filter(|(_, version)| version.holder != node) {
        let path = root.join(path);
        let is_unchanged = match &version.kind {
            Kind::File { size } => fs::symlink_metadata(&path).is_ok_and(|found| {
                found.len() == *size && modification_time(&found) == version.modified
            }),
            Kind::Link(target) => fs::read_link(&path).is_ok_and(|to| to == Path::new(target)),
            Kind::InnerLink(target) => fs::read_link(&path).is_ok_and(|to| to == root.join(target)),
            Kind::Directory | Kind::Deleted => false,
        };
        if is_unchanged {
            paths.insert(path);
        }
    }
    paths
}

/// A change, with the path of its new file in [`INCOMING_DIR`] if it has one.
#[derive(Debug)]
pub(super) struct Staged {
    pub(super) change: Change,
    pub(super) file: Option<PathBuf>,
}

/// Applies changes to a copy. A file is replaced atomically, so an interruption loses none.
#[derive(Debug)]
pub(super) struct Installation<'a> {
    pub(super) root: &'a Path,
    pub(super) name: &'a Path,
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
            let is_kept = self.apply(staged).map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            })?;
            if is_kept {
                kept.push(path.strip_prefix(self.name).unwrap_or(path).to_owned());
            }
        }

        remove_directory(&self.root.join(INCOMING_DIR))?;
        if !kept.is_empty() {
            self.remove_oldest_replaced()?;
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
                linked => linked?,
            }
        }

        let incoming = self.root.join(INCOMING_DIR);
        let new = incoming.join(staged.file.as_deref().unwrap_or(Path::new("link")));
        match kind {
            Kind::File { .. } => {}
            Kind::Link(to) => symlink(to, &new)?,
            Kind::InnerLink(to) => symlink(self.root.join(to), &new)?,
            Kind::Directory | Kind::Deleted => {
                if existing.is_some() {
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

    fn replaced(&self) -> PathBuf {
        self.root.join(self.name).join(REPLACED_DIR)
    }

    fn place_to_keep(&self, path: &Path) -> io::Result<PathBuf> {
        let directory = self.replaced().join(format!("before-{}", self.generation));
        let place = match path.strip_prefix(self.name) {
            Ok(inside) => directory.join(inside),
            Err(_) => directory.join("parent-folder").join(path),
        };
        fs::create_dir_all(place.parent().unwrap_or(&directory))?;
        Ok(place)
    }

    fn remove_oldest_replaced(&self) -> io::Result<()> {
        let mut restarts = Vec::new();
        for entry in fs::read_dir(self.replaced())? {
            let entry = entry?;
            let name = entry.file_name();
            let number = name.to_str().and_then(|name| name.strip_prefix("before-"));
            if let Some(generation) = number.and_then(|number| number.parse::<u64>().ok()) {
                restarts.push((generation, entry.path()));
            }
        }
        restarts.sort();
        restarts.iter().rev().skip(KEPT_RESTARTS).try_for_each(|(_, path)| remove_directory(path))
    }
}
