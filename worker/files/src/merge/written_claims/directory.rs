//! Finds a job's files in a node's directory of a claim, and protects the others from its merge.
//! Everything here blocks.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, fchown, lchown};
use std::path::{Path, PathBuf};

use muster_disk::optional;
use muster_folders::outputs::{CopyRecords, Found, Scan, modification_time, with_path};
use muster_model::{Fence, Generation, MergePeer};
use muster_outputs::Class;
use muster_outputs::versions::{
    Change, Choice, Choices, History, Kind, Version, Versions, is_within,
};
use muster_privileges::{Account, Confinement, access_files};
use rustix::fs::{Access, AtFlags, CWD, Mode, accessat};
use serde::{Deserialize, Serialize};

use super::record::{self, Record};
use crate::merge::files::{self, ClaimUser, Installation, ORIGINALS_DIR, REPLACED_DIR, Staged};

/// A node's directory of a claim, as one job uses it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ClaimDirectory {
    pub(crate) name: String,
    /// The directory with the claims of the namespace.
    pub(super) parent: PathBuf,
    /// Whether this is the claim itself, and not a further directory for the ranks on this node.
    #[serde(default)]
    pub(crate) is_main: bool,
    /// The paths in the claim below which the job can write.
    pub(super) paths: Vec<PathBuf>,
    /// Names the job's own directories in the claim.
    pub(crate) job: String,
    /// The account as which files are accessed, unless that is the agent's user.
    pub(super) rights: Option<Account>,
    /// Whom new files belong to, unless that is the agent's user.
    pub(crate) owner: Option<Account>,
    /// The gang's first node, for the others.
    #[serde(default)]
    pub(super) first: Option<MergePeer>,
    /// The gang's nodes but the first.
    #[serde(default)]
    pub(super) members: Vec<MergePeer>,
}

/// The job's view of the directory before a merge changes it.
#[derive(Debug)]
pub(crate) struct Protection<'a> {
    root: PathBuf,
    own: &'a Versions,
    record: Record,
    deliveries: Versions,
}

/// The paths at which an installation has not simply put the new version.
#[derive(Debug, Default)]
pub(crate) struct Installed {
    /// The earlier file was set aside.
    pub(crate) kept: Vec<PathBuf>,
    /// The file was left in place, because somebody else is writing it.
    pub(crate) in_use: Vec<PathBuf>,
}

impl ClaimDirectory {
    pub(crate) fn path(&self) -> PathBuf {
        self.parent.join(&self.name)
    }

    /// Runs `work` with the job's rights. It also reaches the `further` paths.
    pub(crate) fn access<T: Send>(
        &self,
        further: &[PathBuf],
        work: impl FnOnce(&Path) -> io::Result<T> + Send,
    ) -> io::Result<T> {
        let paths = [std::slice::from_ref(&self.parent), further].concat();
        let rights = self.rights.clone().map(|account| Confinement::new(account, paths));
        access_files(rights.as_ref(), || {
            if rights.is_some() {
                // The accounts of a namespace share its claims. A confined thread has its own mask.
                rustix::process::umask(Mode::from_raw_mode(0o007));
            }
            // An admin may have made the directory a link to another disk.
            work(&self.path().join("."))
        })?
    }

    /// Returns what the job has written, and those of its files that it cannot read.
    pub(crate) fn scan(
        &self,
        records: &Path,
        history: History,
    ) -> io::Result<(Versions, Vec<PathBuf>)> {
        let record = valid_record(records)?;
        let deliveries = record::deliveries(records)?;
        let records = CopyRecords { history, ..CopyRecords::default() };
        self.scan_for(&records, |path, absolute, version| {
            match records.history.merged.0.get(path) {
                Some(merged) if merged == version => true,
                _ if is_delivered(&deliveries, path, &version.kind, version.modified) => false,
                Some(_) => true,
                None => fs::symlink_metadata(absolute).is_ok_and(|entry| record.covers(&entry)),
            }
        })
    }

    /// Like [`Self::scan`], for what has not changed while the job ran. Anything newer may still be
    /// incomplete, such as the download of an init container.
    pub(crate) fn scan_earlier(&self, records: &Path) -> io::Result<(Versions, Vec<PathBuf>)> {
        let record = valid_record(records)?;
        self.scan_for(&CopyRecords::default(), |_, absolute, _| {
            fs::symlink_metadata(absolute).is_ok_and(|entry| !record.covers(&entry))
        })
    }

    /// `is_wanted` gets the path of each entry in the claim, its absolute path and its version.
    fn scan_for(
        &self,
        records: &CopyRecords,
        is_wanted: impl Fn(&Path, &Path, &Version) -> bool + Sync,
    ) -> io::Result<(Versions, Vec<PathBuf>)> {
        self.access(&[], |root| {
            let mut versions = Versions::default();
            let mut unreadable = Vec::new();
            let mut visit = |found: Found| {
                let Found { path, version, is_closed, is_sent: is_root, .. } = found;
                let absolute = root.join(&path);
                if is_root || !is_wanted(&path, &absolute, &version) {
                    return Ok(());
                }

                let is_file = matches!(version.kind, Kind::File { .. });
                let may_read = || accessat(CWD, &absolute, Access::READ_OK, AtFlags::EACCESS);
                if is_closed || (is_file && may_read() == Err(rustix::io::Errno::ACCESS)) {
                    unreadable.push(path);
                } else {
                    versions.0.insert(path, version);
                }
                Ok(())
            };
            for top in self.tops(root)? {
                let scan = Scan { root, top: &top, records, is_wanted: Class::is_merged };
                scan.run(&mut visit)?;
            }
            Ok((versions, unreadable))
        })
    }

    /// Returns the paths that the job's mounts lead to, none of which is below another.
    fn tops(&self, root: &Path) -> io::Result<Vec<PathBuf>> {
        let root = fs::canonicalize(root).map_err(with_path(root))?;
        let mut resolved = BTreeSet::new();
        for path in &self.paths {
            let absolute = root.join(path);
            let found = optional(&absolute, fs::canonicalize(&absolute))?.unwrap_or(absolute);
            resolved.extend(found.strip_prefix(&root).ok().map(Path::to_owned));
        }
        let is_outermost =
            |path: &&PathBuf| !path.ancestors().skip(1).any(|parent| resolved.contains(parent));
        Ok(resolved.iter().filter(is_outermost).cloned().collect())
    }

    /// Reads what [`Protection`] needs. Its methods must run with the job's rights.
    pub(crate) fn protection<'a>(
        &self,
        records: &Path,
        own: &'a Versions,
    ) -> io::Result<Protection<'a>> {
        let record = valid_record(records)?;
        Ok(Protection { root: self.path(), own, record, deliveries: record::deliveries(records)? })
    }

    /// Records that the `staged` files in `downloads` are about to be delivered, for this job and
    /// for the others in `all_records`. None of them must take such a file for a write of its own:
    /// it would then stay, as this node's state, when its writer has a later version.
    pub(crate) fn announce(
        &self,
        all_records: &Path,
        downloads: &Path,
        staged: &[Staged],
    ) -> io::Result<()> {
        let mut files = Versions::default();
        for Staged { change, file } in staged.iter().filter(|it| it.change.kind.is_file_or_link()) {
            let modified = match file {
                Some(file) => modification_time(&fs::metadata(downloads.join(file))?),
                None => 0,
            };
            let version = History::default().version(&change.path, change.kind.clone(), modified);
            files.0.insert(change.path.clone(), version);
        }
        record::announce(all_records, self, &files)
    }

    /// Forgets the deliveries that a complete merge accounts for.
    pub(crate) fn forget_deliveries(records: &Path, merged: &Versions) -> io::Result<()> {
        let is_needed = |path: &PathBuf, _: &mut Version| !merged.0.contains_key(path);
        record::change_deliveries(records, |known| known.0.retain(is_needed))
    }

    /// Puts the `staged` files into place, with the job's rights.
    pub(crate) fn install(
        &self,
        protection: &Protection<'_>,
        generation: Generation,
        mut staged: Vec<Staged>,
    ) -> io::Result<Installed> {
        self.access(&[], |root| {
            // A transfer takes long, so this is checked last.
            let in_use = staged.extract_if(.., |staged| protection.is_in_use(&staged.change));
            let in_use = in_use.map(|staged| staged.change.path).collect();

            let claim = Some(ClaimUser { job: &self.job, written: protection.own });
            let installation = Installation { root, name: Path::new(""), claim, generation };
            let (Some(owner), None) = (&self.owner, &self.rights) else {
                return Ok(Installed { kept: installation.run(&staged)?, in_use });
            };

            // What the agent creates with its own rights would be closed to confined jobs.
            let changes = staged.iter().map(|staged| &staged.change);
            let mut new = directories_of(changes.map(|change| (&*change.path, &change.kind)));
            new.retain(|path| !root.join(path).is_dir());
            let kept = installation.run(&staged);
            let shared = share_replaced(root, owner.gid);
            let kept = kept?;
            shared?;
            for path in new {
                lchown(root.join(path), Some(owner.uid), Some(owner.gid))?;
            }
            Ok(Installed { kept, in_use })
        })
    }

    /// Returns the record of a merge. A file that another job has deleted meanwhile stays in it, so
    /// that the next merge deletes its copies instead of bringing it back.
    pub(crate) fn record(&self, choices: Choices) -> io::Result<Versions> {
        self.access(&[], |root| {
            let (vanished, present): (Choices, Choices) = choices
                .into_iter()
                .partition(|(path, choice)| files::has_vanished(root, path, &choice.version));
            let mut merged = files::record(root, present)?;
            merged.0.extend(vanished.into_iter().map(|(path, choice)| (path, choice.version)));
            Ok(merged)
        })
    }
}

fn valid_record(records: &Path) -> io::Result<Record> {
    Record::read(records)?.ok_or_else(|| io::Error::other("its directory has been replaced"))
}

/// Gives a group the directories in which all jobs keep replaced files. Follows no link.
fn share_replaced(root: &Path, group: u32) -> io::Result<()> {
    let mut directory = File::open(root)?;
    for name in [REPLACED_DIR, ORIGINALS_DIR] {
        directory = match muster_disk::open_directory(&directory, name.as_ref()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            opened => opened?,
        };
        fchown(&directory, None, Some(group))?;
        directory.set_permissions(Permissions::from_mode(0o2770))?;
    }
    Ok(())
}

impl Protection<'_> {
    /// Drops the choices that would delete what the job has not written, or put a directory in the
    /// place of such a file or the reverse. Returns the paths of the latter kind.
    pub(crate) fn restrict(&self, choices: &mut Choices) -> Vec<PathBuf> {
        let kinds = choices.iter().map(|(path, choice)| (&**path, &choice.version.kind));
        let mut conflicts = BTreeSet::new();
        for path in directories_of(kinds.clone()) {
            if self.foreign_entry(path).is_some_and(|entry| !entry.is_dir()) {
                conflicts.insert(path.to_owned());
            }
        }
        for (path, _) in kinds.filter(|(_, kind)| kind.is_file_or_link()) {
            if self.foreign_entry(path).is_some_and(|entry| entry.is_dir()) {
                conflicts.insert(path.to_owned());
            }
        }

        choices.retain(|path, choice| {
            let is_kept = choice.version.kind == Kind::Deleted
                && self.foreign_entry(path).is_some_and(|entry| !self.is_copy(path, &entry));
            !is_kept && !is_within(path, |parent| conflicts.contains(parent))
        });
        conflicts.into_iter().collect()
    }

    /// Drops the changes that would undo what was written here while the nodes were listing their
    /// files. The job's ranks have stopped, so these are the live files of another job.
    pub(crate) fn drop_outdated(
        &self,
        node: &str,
        last_start: Option<Fence>,
        changes: &mut Vec<Change>,
        choices: &mut Choices,
    ) {
        changes.retain(|change| {
            let Some(Choice { version: chosen, .. }) = choices.get(&change.path) else {
                return true;
            };
            // Without a recorded start, the node may have lost its directory since it wrote this.
            let is_from_here = chosen.writer == node
                && chosen.fence == last_start
                && (last_start.is_some() || self.root.join(&change.path).exists());
            if chosen.kind == Kind::Directory {
                return true;
            }
            if is_from_here {
                return false;
            }

            // The first node would have chosen such a version, or marked it as this node's state.
            let is_unseen = self.own.0.get(&change.path).is_some_and(|own| {
                let is_preferred = own.fence > chosen.fence
                    || (own.fence == chosen.fence && chosen.kind == Kind::Deleted);
                let is_rival = own.is_concurrent_with(chosen) && !chosen.is_per_node;
                own.writer == node && own.kind.is_file_or_link() && (is_preferred || is_rival)
            });
            if is_unseen {
                choices.remove(&change.path);
            }
            !is_unseen
        });
    }

    /// Whether a change would destroy something that was written since the job's files were listed.
    fn is_in_use(&self, change: &Change) -> bool {
        let path = &change.path;
        let Ok(entry) = fs::symlink_metadata(self.root.join(path)) else { return false };
        if self.is_copy(path, &entry) || (entry.is_dir() && !change.kind.is_file_or_link()) {
            return false;
        }
        match self.own.0.get(path) {
            Some(own) => {
                self.kind_of(path, &entry).as_ref() != Some(&own.kind)
                    || modification_time(&entry) != own.modified
            }
            None => self.record.covers(&entry),
        }
    }

    /// Makes the changes keep each version that `node` has not got from another, and drops those
    /// that change nothing.
    pub(crate) fn adapt(&self, node: &str, changes: &mut Vec<Change>) {
        changes.retain_mut(|change| {
            if let Some(own) = self.own.0.get(&change.path) {
                change.keeps_own |= own.writer == node;
                return true;
            }
            let Some(entry) = self.foreign_entry(&change.path) else {
                // Another job may create it during the transfer.
                change.keeps_own = true;
                return change.kind != Kind::Deleted;
            };
            change.keeps_own = !self.is_copy(&change.path, &entry);
            let kind = self.kind_of(&change.path, &entry);
            if matches!(kind, Some(Kind::File { .. })) {
                let readable = File::open(self.root.join(&change.path));
                change.may_be_equal = kind.as_ref() == Some(&change.kind) && readable.is_ok();
                return true;
            }
            kind.as_ref() != Some(&change.kind)
        });
    }

    /// Returns the entry at a path, unless the job has written it.
    fn foreign_entry(&self, path: &Path) -> Option<fs::Metadata> {
        if self.own.0.contains_key(path) {
            return None;
        }
        fs::symlink_metadata(self.root.join(path)).ok()
    }

    pub(super) fn kind_of(&self, path: &Path, entry: &fs::Metadata) -> Option<Kind> {
        if entry.is_dir() {
            Some(Kind::Directory)
        } else if entry.is_file() {
            Some(Kind::File { size: entry.len() })
        } else {
            fs::read_link(self.root.join(path)).ok().map(|target| Kind::Link(target.into()))
        }
    }

    fn is_copy(&self, path: &Path, entry: &fs::Metadata) -> bool {
        let kind = self.kind_of(path, entry);
        kind.is_some_and(|kind| {
            is_delivered(&self.deliveries, path, &kind, modification_time(entry))
        })
    }
}

fn is_delivered(deliveries: &Versions, path: &Path, kind: &Kind, modified: i64) -> bool {
    deliveries.0.get(path).is_some_and(|delivered| match (&delivered.kind, kind) {
        // A file may have grown between the search and the transfer.
        (Kind::File { .. }, Kind::File { .. }) => delivered.modified == modified,
        (delivered, kind) => delivered == kind,
    })
}

/// Returns the directories that must exist for these entries.
fn directories_of<'p>(entries: impl Iterator<Item = (&'p Path, &'p Kind)>) -> BTreeSet<&'p Path> {
    let mut directories = BTreeSet::new();
    for (path, kind) in entries.filter(|(_, kind)| **kind != Kind::Deleted) {
        directories.extend(path.ancestors().skip(usize::from(*kind != Kind::Directory)));
    }
    directories.remove(Path::new(""));
    directories
}
