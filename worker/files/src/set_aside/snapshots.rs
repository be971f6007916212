//! The copies of a job's files, inside the job's folder.
//!
//! ```text
//! .muster-saved/.gitignore            keeps the copies out of git, and from being sent to nodes
//! .muster-saved/<job>/lock            held by the replica that copies
//! .muster-saved/<job>/snapshots.json  the list of the complete snapshots
//! .muster-saved/<job>/before-<N>/     the files as they were before generation N
//! ```
//!
//! A snapshot never shares a file with the folder, where it could be overwritten in place. It
//! shares unchanged files with the previous snapshot, by hard links.
//!
//! The lock may hold only within a node. Replicas then copy at the same time, each into a directory
//! of its own, and the first to finish publishes its snapshot.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::io::ErrorKind::{AlreadyExists, DirectoryNotEmpty, NotADirectory};
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown,
};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use muster_disk::Touch as _;
use muster_model::Generation;
use muster_outputs::RESTART_COPIES;
use muster_shim::record;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use super::written::{WrittenFile, if_accessible};
use super::{Error, Task, lease};

pub(super) const LOCK_FILE: &str = "lock";
const LIST_FILE: &str = "snapshots.json";
/// The beginning of the names of unpublished snapshots.
const STAGING_PREFIX: &str = "incomplete";
/// Flags with which an open neither follows a link nor waits for the other end of a pipe.
const NO_LINKS_OR_PIPES: i32 = OFlags::NOFOLLOW.union(OFlags::NONBLOCK).bits().cast_signed();
/// Limit for the snapshots of one job.
const MAX_SNAPSHOTS: usize = 3;
/// A smaller file is copied at once.
pub(super) const MIN_DEFERRED_BYTES: u64 = 1 << 20;
/// Limit for what is copied while the program runs. It must take less than the 45 s for which the
/// kernel holds back a writer.
const MAX_DEFERRED_BYTES: u64 = 4_000_000_000;
/// Each of these files stays open.
const MAX_DEFERRED_FILES: usize = 256;
/// A job's snapshots may be deleted this long after its last restart.
pub(super) const KEPT_DAYS: u64 = 30;

#[derive(Debug, Serialize, Deserialize)]
struct Snapshot {
    before: Generation,
    taken: SystemTime,
    /// How long the program had run when it wrote the newest file.
    work: Duration,
}

/// The snapshots of one job, the oldest first.
#[derive(Debug)]
pub(super) struct Snapshots<'a> {
    folder: &'a Path,
    /// The job's directory, relative to the folder.
    relative: PathBuf,
    list: Vec<Snapshot>,
    _lock: File,
}

impl<'a> Snapshots<'a> {
    /// Waits until no other replica that sees the folder works on the job's snapshots.
    pub(super) fn lock(folder: &'a Path, job: &str) -> Result<Self, Error> {
        let relative = Path::new(RESTART_COPIES).join(job);
        let directory = folder.join(&relative);
        let lock = create_locked(folder, &directory).map_err(Error::at(&directory))?;
        remove_expired(&folder.join(RESTART_COPIES));

        let list = record::read(&directory, LIST_FILE).map_err(Error::at(&directory))?;
        let mut list: Vec<Snapshot> = list.unwrap_or_default();
        // Users may delete snapshots.
        list.retain(|snapshot| directory.join(name(snapshot.before)).is_dir());
        Ok(Self { folder, relative, list, _lock: lock })
    }

    /// Begins a snapshot with these files, unless the latest one has them. Returns its path,
    /// relative to the folder, and the work that may be done while the program runs.
    pub(super) fn take(
        self,
        task: &Task,
        files: &[WrittenFile],
    ) -> Result<(PathBuf, Option<Unfinished<'a>>), Error> {
        let directory = self.directory();
        let previous = self.list.last().map(|last| directory.join(name(last.before)));
        let is_changed = |file: &&WrittenFile| unchanged_copy(previous.as_deref(), file).is_none();
        let changed: Vec<&WrittenFile> = files.iter().filter(is_changed).collect();

        // Another replica may have been here first.
        if let Some(last) = self.list.last()
            && (last.before == task.generation || changed.is_empty())
        {
            return Ok((self.relative.join(name(last.before)), None));
        }

        let bytes = changed.iter().map(|file| file.size).sum();
        let disk = rustix::fs::statvfs(&directory).map_err(io::Error::from);
        let disk = disk.map_err(Error::at(&directory))?;
        if bytes > disk.f_bavail.saturating_mul(disk.f_frsize) / 2 {
            return Err(Error::TooLarge { bytes });
        }

        let started = self.list.last().map_or(task.since, |last| last.taken);
        let newest = files.iter().map(|file| file.modified).max().unwrap_or(started);
        let work = newest.duration_since(started).unwrap_or_default();
        let snapshot = Snapshot { before: task.generation, taken: SystemTime::now(), work };
        let path = self.relative.join(name(task.generation));

        let deferrable_bytes = if task.is_only_writer { MAX_DEFERRED_BYTES } else { 0 };
        let staging = self.prepare_staging(task).map_err(Error::at(&directory))?;
        let deferred = self.fill(&staging, files, previous.as_deref(), deferrable_bytes);
        let deferred = deferred.inspect_err(|_| drop(muster_disk::remove_tree(&staging)))?;
        let unfinished = Unfinished { snapshots: self, snapshot, staging, deferred };
        if unfinished.deferred.is_empty() {
            unfinished.finish()?;
            return Ok((path, None));
        }
        Ok((path, Some(unfinished)))
    }

    fn directory(&self) -> PathBuf {
        self.folder.join(&self.relative)
    }

    /// Removes the parts that killed agents have left, and returns the replica's staging folder.
    fn prepare_staging(&self, task: &Task) -> io::Result<PathBuf> {
        for entry in muster_disk::entries(&self.directory())? {
            let name = entry.file_name().to_string_lossy().into_owned();
            // Earlier versions have no number in the name.
            let generation = name.split('-').nth(1).and_then(|number| number.parse().ok());
            if name.starts_with(STAGING_PREFIX) && generation < Some(task.generation.0) {
                // Another replica may be removing it too.
                let _ = muster_disk::remove_tree(&entry.path());
            }
        }

        let staging =
            self.directory().join(format!("{STAGING_PREFIX}-{}-{}", task.generation, task.replica));
        muster_disk::remove_tree(&staging)?;
        Ok(staging)
    }

    /// Copies the files into the staging directory, except those that a lease protects instead.
    fn fill(
        &self,
        staging: &Path,
        files: &[WrittenFile],
        previous: Option<&Path>,
        mut deferrable_bytes: u64,
    ) -> Result<Vec<FileCopy>, Error> {
        let mut deferred = Vec::new();
        for file in files {
            let source = self.folder.join(&file.path);
            let target = staging.join(&file.path);
            create_parents(&source, &target).map_err(Error::at(&target))?;
            let earlier = unchanged_copy(previous, file);
            if earlier.is_some_and(|earlier| fs::hard_link(earlier, &target).is_ok()) {
                continue;
            }

            let copy = FileCopy::open(&source, target, file).map_err(Error::at(&source))?;
            let Some(copy) = copy else { continue };
            if (MIN_DEFERRED_BYTES..=deferrable_bytes).contains(&file.size)
                && deferred.len() < MAX_DEFERRED_FILES
                && lease::hold_back_writers(&copy.source)
            {
                deferrable_bytes -= file.size;
                deferred.push(copy);
            } else {
                copy.write().map_err(Error::at(&copy.target))?;
            }
        }
        Ok(deferred)
    }

    /// Publishes a snapshot, and deletes the earlier one that has the least work in it. The oldest
    /// is often the most valuable, if the program starts from the beginning each time.
    fn commit(&mut self, snapshot: Snapshot, staging: &Path) -> io::Result<()> {
        let directory = self.directory();
        let target = directory.join(name(snapshot.before));
        // A coordinator that was restored from a backup counts generations again.
        if self.list.iter().any(|earlier| earlier.before == snapshot.before) {
            muster_disk::remove_tree(&target)?;
        }
        match fs::rename(staging, target) {
            // Another replica was first, and its program may have changed the files since.
            Err(error) if matches!(error.kind(), DirectoryNotEmpty | AlreadyExists) => {
                return muster_disk::remove_tree(staging);
            }
            renamed => renamed?,
        }

        if self.list.len() >= MAX_SNAPSHOTS
            && let Some(least) = (0..self.list.len()).min_by_key(|index| self.list[*index].work)
        {
            muster_disk::remove_tree(&directory.join(name(self.list.remove(least).before)))?;
        }
        self.list.push(snapshot);
        record::write(&directory, LIST_FILE, &self.list)
    }
}

/// A snapshot that still lacks some files. Nobody can change them until it is finished.
#[derive(Debug)]
pub(super) struct Unfinished<'a> {
    snapshots: Snapshots<'a>,
    snapshot: Snapshot,
    staging: PathBuf,
    deferred: Vec<FileCopy>,
}

impl Unfinished<'_> {
    /// Publishes the snapshot even if a copy fails, because the program may already have
    /// overwritten the originals of the others. Blocks.
    pub(super) fn finish(mut self) -> Result<(), Error> {
        let mut result = Ok(());
        for copy in self.deferred {
            if let Err(error) = copy.write().and_then(|()| copy.check_unchanged()) {
                let _ = fs::remove_file(&copy.target);
                result = result.and(Err(Error::at(&copy.target)(error)));
            }
        }

        let committed = self.snapshots.commit(self.snapshot, &self.staging);
        committed.map_err(Error::at(&self.snapshots.directory()))?;
        result
    }
}

/// A file to copy. It is open, so that it can be deleted or replaced meanwhile.
#[derive(Debug)]
struct FileCopy {
    source: File,
    target: PathBuf,
    modified: SystemTime,
}

impl FileCopy {
    fn open(source: &Path, target: PathBuf, file: &WrittenFile) -> io::Result<Option<Self>> {
        // The entry may have been replaced since it was found.
        let source = OpenOptions::new().read(true).custom_flags(NO_LINKS_OR_PIPES).open(source);
        let source = if_accessible(source)?;
        Ok(source.map(|source| Self { source, target, modified: file.modified }))
    }

    /// The kernel shares the blocks instead where the file system can.
    fn write(&self) -> io::Result<()> {
        let original = self.source.metadata()?;
        let mode = original.mode() & 0o707;
        let mut target =
            OpenOptions::new().write(true).create_new(true).mode(mode).open(&self.target)?;
        let _ = share_with_group(&target, &original);

        io::copy(&mut &self.source, &mut target)?;
        target.touch(self.modified)
    }

    fn check_unchanged(&self) -> io::Result<()> {
        if self.source.metadata()?.modified()? == self.modified {
            return Ok(());
        }
        Err(io::Error::other("the original was changed before the copy was complete"))
    }
}

fn name(before: Generation) -> String {
    format!("before-{before}")
}

/// Creates a job's directory, and returns its locked file.
fn create_locked(folder: &Path, directory: &Path) -> io::Result<File> {
    let root = folder.join(RESTART_COPIES);
    if create_directory(&root)? {
        // Everybody who can write to the folder may run jobs in it.
        fs::set_permissions(&root, fs::metadata(folder)?.permissions())?;
        fs::write(root.join(".gitignore"), "*\n")?;
    }

    create_directory(directory)?;
    let mut options = File::options();
    options.create(true).append(true).custom_flags(NO_LINKS_OR_PIPES);
    let lock = options.open(directory.join(LOCK_FILE))?;
    lock.lock()?;
    lock.touch(SystemTime::now())?;
    Ok(lock)
}

/// Returns whether the directory is new. A link is refused, because snapshots would be written and
/// deleted wherever it leads.
fn create_directory(path: &Path) -> io::Result<bool> {
    match fs::create_dir(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() != AlreadyExists => Err(error),
        Err(_) if fs::symlink_metadata(path)?.is_dir() => Ok(false),
        Err(_) => Err(io::Error::new(
            NotADirectory,
            format!("{} is a link or a file; remove it", path.display()),
        )),
    }
}

/// Deletes the snapshots of the jobs that have not restarted for long. Those of other users stay.
fn remove_expired(root: &Path) {
    let period = Duration::from_secs(KEPT_DAYS * 86_400);
    for job in fs::read_dir(root).into_iter().flatten().flatten() {
        let used = fs::metadata(job.path().join(LOCK_FILE)).and_then(|lock| lock.modified());
        if used.is_ok_and(|used| used.elapsed().is_ok_and(|age| age > period)) {
            let _ = muster_disk::remove_tree(&job.path());
        }
    }
}

/// Returns the path of a file in a snapshot, if the file has not changed since.
fn unchanged_copy(snapshot: Option<&Path>, file: &WrittenFile) -> Option<PathBuf> {
    let path = snapshot?.join(&file.path);
    let copy = fs::symlink_metadata(&path).ok()?;
    (copy.len() == file.size && copy.modified().ok()? == file.modified).then_some(path)
}

/// Creates the missing parents of `target`. They are no more open than those of `source`.
fn create_parents(source: &Path, target: &Path) -> io::Result<()> {
    let (Some(source), Some(target)) = (source.parent(), target.parent()) else { return Ok(()) };
    if target.exists() {
        return Ok(());
    }
    create_parents(source, target)?;

    let original = if_accessible(fs::metadata(source))?;
    let mode = original.as_ref().map_or(0, Metadata::mode);
    DirBuilder::new().mode(mode & 0o007 | 0o700).create(target)?;
    if let Some(original) = original {
        let _ = File::open(target).and_then(|copy| share_with_group(&copy, &original));
    }
    Ok(())
}

/// Lets the original's group read a copy. A new file has another group, which must get no access.
fn share_with_group(copy: &File, original: &Metadata) -> io::Result<()> {
    fchown(copy, None, Some(original.gid()))?;
    let mode = copy.metadata()?.mode() | original.mode() & 0o050;
    copy.set_permissions(Permissions::from_mode(mode))
}
