//! Takes over the directory of a job that another node has handed over, as for a drain.
//!
//! If this node has such a directory too, the one with the later start stays, and gets the files
//! that only the other has. The other one is only read, so an interruption loses nothing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink,
};
use std::path::{Path, PathBuf};

use muster_blobs::Digest;
use muster_disk::Touch as _;
use muster_folders::outputs::{CopyRecords, Found, Scan, with_path};
use muster_folders::{List, tree};
use muster_model::{Fence, Uid};
use muster_outputs::moved::{Action, Existing, MainCopy, aside_folder};
use muster_outputs::versions::{Kind, Version, Versions, absorb, is_within};
use muster_outputs::{Class, PARENT_FOLDER};
use muster_privileges::{Account, Confinement, access_files};

use super::copy::{
    ABSORBED_FILE, MERGED_FILE, STARTS_FILE, Starts, read_record, read_records, write_record,
};
use crate::MovedOutputs;
use crate::folder::{self, NAME_FILE};
use crate::shared::Shared;
use crate::{bases, rights};

/// The file in a job's directory in which the list of its sent folder travels. The target of a move
/// may never have had that folder.
pub const LIST_FILE: &str = "sent";

/// Returns the list of the sent `folder`, if it has come along with a job's `directory`.
pub fn moved_list(directory: &Path, folder: &str) -> Option<List> {
    let bytes = fs::read(directory.join(LIST_FILE)).ok()?;
    if Digest::of(&bytes).to_string() != folder {
        return None;
    }
    List::decode(&bytes).ok()
}

/// One of the two directories of a job.
#[derive(Debug)]
struct Side {
    directory: PathBuf,
    /// The node on which its files were written.
    node: String,
    starts: Starts,
    /// `None` if it has no copy of a sent folder.
    records: Option<CopyRecords>,
}

impl Side {
    fn read(shared: &Shared, directory: &Path, name: &Path, node: &str) -> io::Result<Self> {
        let starts: Starts = read_record(&directory.join(STARTS_FILE))?;
        let node = starts.last.as_ref().map_or(node, |start| &start.node).to_owned();
        let mut records = None;
        if fs::exists(directory.join(NAME_FILE))? {
            let found = records.insert(read_records(shared, directory, name)?);
            found.history.node.clone_from(&node);
        }
        Ok(Self { directory: directory.to_owned(), node, starts, records })
    }

    /// The nodes whose copies of the latest start this one consists of.
    fn nodes(&self) -> BTreeSet<String> {
        let starts = self.starts.last.iter();
        starts.flat_map(|start| start.taken_over.iter().chain([&start.node])).cloned().collect()
    }

    /// A later start wins, and within one start the lower rank.
    fn precedence(&self) -> (bool, Option<Fence>, Reverse<Option<usize>>) {
        let start = self.starts.last.as_ref();
        let rank = start.and_then(|start| start.nodes.iter().position(|node| *node == self.node));
        (self.records.is_some(), self.starts.last_fence(), Reverse(rank))
    }
}

/// Leaves the union in the job's directory, and what is to be deleted in `moved.directory`. Blocks.
pub(crate) fn take_over(shared: &Shared, moved: &MovedOutputs<'_>) -> io::Result<()> {
    let job = moved.job;
    let lock = shared.locks.get(&job.0, &BTreeMap::new()).lock;
    let _guard = lock.blocking_lock();

    let target = shared.data.folder_of(job);
    if !fs::exists(&target)? {
        muster_disk::create_private_dir(&target)?;
        return fs::rename(moved.directory, target);
    }

    let name = folder::copy_name(moved.submit_dir);
    let own = Side::read(shared, &target, name, &shared.config.node_name)?;
    let arrived = Side::read(shared, moved.directory, name, moved.node)?;
    let is_in_use = bases::is_in_use(shared, job);
    let is_own_in_use = is_in_use && own.records.is_some();
    if is_own_in_use || own.precedence() >= arrived.precedence() {
        return join(shared, is_in_use.then_some(job), own, &arrived);
    }

    join(shared, None, arrived, &own)?;
    muster_disk::sync_file_system(moved.directory)?;
    bases::release(shared.data.path(), job)?;
    shared.data.exchange_folder(job, moved.directory)
}

/// Adds the files of `other` to `main`. `user` is the job if its replicas can change `main`.
fn join(shared: &Shared, user: Option<&Uid>, mut main: Side, other: &Side) -> io::Result<()> {
    let none = CopyRecords::default();
    let mut added = Versions::default();
    for part in ["copy", "trial", "tmp"] {
        let source = other.directory.join(part);
        let target = main.directory.join(part);
        let records = match (part, &main.records, &other.records) {
            ("copy", Some(main), Some(other)) => [main, other],
            ("copy", ..) => continue,
            _ => [&none, &none],
        };
        if !fs::exists(&source)? {
            continue;
        }
        create_directory(&source, &target)?;

        // Root must not write to a directory that the job can change meanwhile.
        let mut rights = None;
        if let Some(job) = user
            && part != "tmp"
            && shared.config.isolates_users
        {
            let account = rights::recorded_account(&shared.data, job);
            let account = account.unwrap_or_else(Account::anonymous);
            let paths = vec![source.clone(), target.clone()];
            rights = (account.uid != 0).then(|| Confinement::new(account, paths));
        }

        // The start that has written the moved files has ended, also on this node.
        let is_in_use = user.is_some()
            && main.starts.last.is_some()
            && main.starts.last_fence() != other.starts.last_fence();
        let nodes = [main.nodes(), other.nodes()];
        let node = &other.node;
        let union = Union { source: &source, target: &target, records, nodes, node, is_in_use };
        let versions = access_files(rights.as_ref(), || union.run())??;
        if part == "copy" {
            added = versions;
        }
    }

    let (Some(records), Some(moved)) = (&mut main.records, &other.records) else { return Ok(()) };
    records.history.merged.0.append(&mut added.0);
    write_record(&main.directory.join(MERGED_FILE), &records.history.merged)?;
    absorb(&mut records.absorbed, moved.absorbed.clone());
    let generation = moved.history.last_start.map(|fence| fence.generation);
    absorb(&mut records.absorbed, generation.map(|generation| (other.node.clone(), generation)));
    write_record(&main.directory.join(ABSORBED_FILE), &records.absorbed)?;

    if let (Some(start), Some(moved)) = (&mut main.starts.last, &other.starts.last)
        && start.fence == moved.fence
    {
        start.taken_over.extend(moved.taken_over.iter().chain([&moved.node]).cloned());
        // The time of this record says when the sent files were last known to be unchanged.
        let path = main.directory.join(STARTS_FILE);
        write_record(&path, &main.starts)?;
        if let Some(verified) = records.verified {
            File::open(path)?.touch(verified)?;
        }
    }
    Ok(())
}

/// Adds the files below one directory to another.
#[derive(Debug)]
struct Union<'a> {
    source: &'a Path,
    target: &'a Path,
    /// Those of the target and of the source.
    records: [&'a CopyRecords; 2],
    /// See [`Side::nodes`], in the same order.
    nodes: [BTreeSet<String>; 2],
    /// The node that has written the source.
    node: &'a str,
    is_in_use: bool,
}

impl Union<'_> {
    /// Returns the versions of the paths that it has changed, as far as restarts merge them.
    fn run(&self) -> io::Result<Versions> {
        let [own_records, moved_records] = self.records;
        let own = scan(self.target, own_records)?;
        let main = MainCopy {
            absorbed: &own_records.absorbed,
            is_in_use: self.is_in_use,
            has_same_snapshot: own_records.sent == moved_records.sent,
        };
        if self.target.join(&own_records.name).is_symlink() {
            return Err(io::Error::other("the job has replaced its working directory by a link"));
        }
        let aside = self.unused_folder()?;
        let is_no_directory = |path: &Path| {
            own.get(path)
                .is_some_and(|found| found.version.kind.is_file_or_link() || found.is_closed)
        };

        let arrived = scan(self.source, moved_records)?;
        let mut changed = Versions::default();
        for (path, moved) in &arrived {
            if moved.is_closed {
                return Err(with_path(path)(ErrorKind::PermissionDenied.into()));
            }
            if moved.is_sent {
                continue;
            }
            let found = own.get(path);
            let existing = found.map(|it| Existing { version: &it.version, is_sent: it.is_sent });
            let mut action = main.decide(&moved.version, moved.class, existing);
            if action == Action::Add
                && path.parent().is_some_and(|it| is_within(it, is_no_directory))
            {
                action = Action::SetAside;
            }

            let action = self.apply(action, moved, found, &aside).map_err(with_path(path))?;
            if !moved.class.is_merged() {
                continue;
            }
            if matches!(action, Action::Add | Action::Replace) {
                let holder = own_records.history.node.clone();
                let mut version = Version { holder, ..moved.version.clone() };
                if found.is_none() {
                    version.absent_from.extend(self.nodes[0].iter().cloned());
                }
                changed.0.insert(path.clone(), version);
            } else if action == Action::SetAside {
                self.record_aside(moved, &aside, &mut changed);
                if let Some(own) = found
                    && !own.is_sent
                    && own.version.is_concurrent_with(&moved.version)
                {
                    // The next merge sees only one version, and must still warn of the other.
                    let version = Version { is_per_node: true, ..own.version.clone() };
                    changed.0.insert(path.clone(), version);
                }
            }
        }
        self.record_absences(&own, &arrived, &mut changed);
        Ok(changed)
    }

    /// Records that a file which was set aside, and its directories, are not the target's own.
    fn record_aside(&self, moved: &Found, aside: &Path, changed: &mut Versions) {
        let history = &self.records[0].history;
        let mut record = |path: &Path, kind, modified| {
            let absent_from = self.nodes[0].clone();
            let version = Version { absent_from, ..history.version(path, kind, modified) };
            changed.0.insert(path.to_owned(), version);
        };

        let path = self.path_aside(&moved.path, aside);
        record(&path, moved.version.kind.clone(), moved.version.modified);
        for parent in path.ancestors().skip(1).take_while(|parent| parent.starts_with(aside)) {
            record(parent, Kind::Directory, 0);
        }
    }

    /// Records which of the source's nodes have lacked each of the target's own entries, so that
    /// the files of one replica can still be told apart.
    fn record_absences(&self, own: &Entries, arrived: &Entries, changed: &mut Versions) {
        for (path, found) in own {
            let lacking = arrived.get(path).map_or(&self.nodes[1], |it| &it.version.absent_from);
            let is_written = !found.is_sent && found.version.kind != Kind::Deleted;
            if is_written && found.class.is_merged() && !lacking.is_empty() {
                let version = changed.0.entry(path.clone()).or_insert(found.version.clone());
                version.absent_from.extend(lacking.iter().cloned());
            }
        }
    }

    fn path_aside(&self, path: &Path, aside: &Path) -> PathBuf {
        match path.strip_prefix(&self.records[1].name) {
            Ok(inside) => aside.join(inside),
            Err(_) => aside.join(PARENT_FOLDER).join(path),
        }
    }

    /// Returns what it has done, which differs if the job has just created the path, or if there
    /// is nothing to set aside.
    fn apply(
        &self,
        action: Action,
        moved: &Found,
        own: Option<&Found>,
        aside: &Path,
    ) -> io::Result<Action> {
        let path = &moved.path;
        let kind = &moved.version.kind;
        match action {
            Action::Drop => {}
            Action::Add => match self.add(moved, path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    return self.apply(Action::SetAside, moved, None, aside);
                }
                added => added?,
            },
            Action::Replace => {
                fs::remove_file(self.target.join(path))?;
                if *kind != Kind::Deleted {
                    self.add(moved, path)?;
                }
            }
            Action::SetAside => {
                let is_equal = own.is_some_and(|own| own.version.kind == *kind)
                    && (!matches!(kind, Kind::File { .. }) || self.has_same_content(path));
                if is_equal || !kind.is_file_or_link() {
                    return Ok(Action::Drop);
                }
                self.add(moved, &self.path_aside(path, aside))?;
            }
        }
        Ok(action)
    }

    /// Creates an entry at `path` in the target. It replaces nothing.
    fn add(&self, moved: &Found, path: &Path) -> io::Result<()> {
        let source = self.source.join(&moved.path);
        let target = self.target.join(path);
        let parent = target.parent().unwrap_or(self.target);
        create_directory(source.parent().unwrap_or(self.source), parent)?;
        if moved.version.kind == Kind::Directory {
            return create_directory(&source, &target);
        }

        // A link cannot cross the edge of an overlay.
        match fs::hard_link(&source, &target) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {}
            linked => return linked,
        }
        let metadata = fs::symlink_metadata(&source)?;
        if metadata.is_symlink() {
            symlink(fs::read_link(&source)?, &target)?;
        } else {
            let mut copy = tempfile::Builder::new().prefix(".muster-").tempfile_in(parent)?;
            io::copy(&mut open(self.source, &moved.path)?, copy.as_file_mut())?;
            copy.as_file().set_permissions(Permissions::from_mode(moved.mode))?;
            copy.as_file().touch(metadata.modified()?)?;
            copy.persist_noclobber(&target)?;
        }
        give_like(&metadata, &target)
    }

    /// A file that cannot be read counts as different, so both are kept.
    fn has_same_content(&self, path: &Path) -> bool {
        let digest = |root| open(root, path).and_then(Digest::of_reader).ok();
        digest(self.source).is_some_and(|moved| Some(moved) == digest(self.target))
    }

    /// Returns the folder for the files whose paths are taken. It does not exist yet.
    fn unused_folder(&self) -> io::Result<PathBuf> {
        let first = aside_folder(self.node);
        let further = (2..100).map(|number| format!("{first}-{number}"));
        let mut paths =
            std::iter::once(first.clone()).chain(further).map(|it| self.records[0].name.join(it));
        let unused = paths.find(|path| self.target.join(path).symlink_metadata().is_err());
        unused.ok_or_else(|| io::Error::other(format!("the job has too many folders {first}-N")))
    }
}

type Entries = BTreeMap<PathBuf, Found>;

fn scan(root: &Path, records: &CopyRecords) -> io::Result<Entries> {
    let mut entries = BTreeMap::new();
    Scan { root, top: Path::new(""), records, is_wanted: Class::is_output }.run(&mut |found| {
        entries.insert(found.path.clone(), found);
        Ok(())
    })?;
    Ok(entries)
}

fn open(root: &Path, path: &Path) -> io::Result<File> {
    tree::open_file(File::open(root)?.as_fd(), path)
}

/// Creates a directory and its parents like `model`, unless it exists.
fn create_directory(model: &Path, path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path).is_ok_and(|found| found.is_dir()) {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        create_directory(model, parent)?;
    }
    let metadata = fs::symlink_metadata(model)?;
    DirBuilder::new().mode(metadata.mode() & 0o777 | 0o700).create(path)?;
    give_like(&metadata, path)
}

/// Gives an entry the owner of another, if this thread is allowed to.
fn give_like(model: &fs::Metadata, path: &Path) -> io::Result<()> {
    match lchown(path, Some(model.uid()), Some(model.gid())) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        given => given,
    }
}
