//! The node's cache of models.
//!
//! ```text
//! entries/KEY/files/       a model; the modification time of `users` is its last use
//! entries/KEY/content      its digest and size
//! entries/KEY/warnings     what each replica that uses it is told, if anything
//! entries/KEY/users/NAME   a link to the directory of a replica that uses it
//! staging/KEY/             a model that is being fetched, locked by the fetching thread
//! partial/KEY/             the files of a download that has failed, and may be continued
//! revisions/ID             the KEY that a revision of a service has got, and the source's version
//! contents/ID              the digest and size of a model that is used in place
//! servers/DIGEST/          the Python package of the built-in server
//! ```
//!
//! A KEY is the digest of the address, the credentials and the version of a model. Only a request
//! with the same credentials therefore finds it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use muster_blobs::Digest;
use muster_disk::{
    Cache, Durability, Entry, LockedFile, Touch as _, Trash, parse_optional, sync_file_system,
    usage, write_atomic_private,
};

use crate::content::Content;

const CONTENT_FILE: &str = "content";
const WARNINGS_FILE: &str = "warnings";
pub(crate) const FILES_DIR: &str = "files";
pub(crate) const USERS_DIR: &str = "users";
/// A revision that has not started a replica for this long asks its source again.
const REVISION_LIFETIME: Duration = Duration::from_secs(90 * 86_400);
/// A replica that has failed tries again much sooner than this.
const PARTIAL_LIFETIME: Duration = Duration::from_secs(3600);

/// A handle to the cache in a directory, which is created on first use.
#[derive(Debug, Clone)]
pub struct Store {
    root: PathBuf,
}

/// Keeps a model in the cache until its replica's directory exists.
#[derive(Debug)]
pub struct CacheLock {
    pub(crate) key: Digest,
    pub(crate) files: PathBuf,
    _lock: LockedFile,
}

impl CacheLock {
    pub fn files(&self) -> &Path {
        &self.files
    }

    /// Returns what was recorded with [`Staging::record_warnings`].
    pub(crate) fn warnings(&self) -> io::Result<Vec<String>> {
        let path = self.files.with_file_name(WARNINGS_FILE);
        Ok(parse_optional(&path, |bytes| serde_json::from_slice(bytes))?.unwrap_or_default())
    }
}

/// The exclusive right to fetch a model. What it has written is deleted on drop.
pub(crate) struct Staging {
    path: PathBuf,
    trash: Trash,
    _lock: File,
}

impl Store {
    pub fn new(root: PathBuf) -> Self {
        Self { root }
    }

    pub(crate) fn path(&self, part: &str) -> PathBuf {
        self.root.join(part)
    }

    pub(crate) fn entry(&self, key: Digest) -> PathBuf {
        self.path("entries").join(key.digits())
    }

    pub(crate) fn trash(&self) -> Trash {
        Trash::new(self.path("trash"))
    }

    fn list(&self, part: &str) -> impl Iterator<Item = PathBuf> + use<> {
        fs::read_dir(self.path(part)).into_iter().flatten().flatten().map(|entry| entry.path())
    }

    /// Returns a model if it is in the cache.
    pub(crate) fn lease(&self, key: Digest) -> Option<CacheLock> {
        let lock = File::open(self.entry(key)).ok()?;
        lock.lock_shared().ok()?;
        let files = self.entry(key).join(FILES_DIR);
        is_at(&lock, &self.entry(key)).then_some(CacheLock {
            key,
            files,
            _lock: LockedFile::new(lock),
        })
    }

    /// Returns an entry, which stays as long as the directory `replica` exists. If it is missing,
    /// `fill` writes it to an empty folder. Blocks.
    ///
    /// # Errors
    /// If `fill` fails, or the cache cannot be written.
    pub fn hold_or_fill<E: From<io::Error>>(
        &self,
        key: Digest,
        replica: &Path,
        fill: impl FnOnce(&Path) -> Result<(), E>,
    ) -> Result<CacheLock, E> {
        let staging = self.stage(key)?;
        let lease = if let Some(lease) = self.lease(key) {
            lease
        } else {
            fill(&staging.empty_folder()?)?;
            self.commit(&staging, key)?
        };
        self.register(key, replica)?;
        Ok(lease)
    }

    /// Keeps a leased model as long as the directory `replica` exists.
    pub(crate) fn register(&self, key: Digest, replica: &Path) -> io::Result<()> {
        let users = self.entry(key).join(USERS_DIR);
        for user in fs::read_dir(&users)?.flatten().map(|user| user.path()) {
            // A recent one may belong to a replica that is still waiting for its environment.
            if is_gone(&user) && age(&user) > Duration::from_secs(86_400) {
                let _ = fs::remove_file(user);
            }
        }
        match symlink(replica, users.join(replica.file_name().unwrap_or_default())) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the model that was recorded under an id, and the version that it has at its source.
    pub(crate) fn lease_recorded(&self, id: Digest) -> Option<(CacheLock, Option<String>)> {
        let text = fs::read_to_string(self.path("revisions").join(id.digits())).ok()?;
        let mut lines = text.lines();
        let lease = self.lease(lines.next()?.parse().ok()?)?;
        Some((lease, lines.next().map(str::to_owned)))
    }

    pub(crate) fn record(&self, id: Digest, key: Digest, version: Option<&str>) -> io::Result<()> {
        let text = version.map_or_else(|| key.to_string(), |version| format!("{key}\n{version}"));
        write(&self.path("revisions").join(id.digits()), &text)
    }

    /// Returns where the content of a cached model is remembered.
    pub(crate) fn content_of_entry(&self, key: Digest) -> ContentFile {
        ContentFile(self.entry(key).join(CONTENT_FILE))
    }

    /// Returns where the content of files outside the cache is remembered. The id must change with
    /// them.
    pub(crate) fn content_in_place(&self, id: Digest) -> ContentFile {
        ContentFile(self.path("contents").join(id.digits()))
    }

    /// Keeps the files of a failed download for the next attempt.
    pub(crate) fn keep_partial(&self, staging: &Staging, key: Digest) -> io::Result<()> {
        muster_disk::create_private_dir(&self.path("partial"))?;
        sync_file_system(&staging.entry())?;
        File::open(staging.entry())?.touch(SystemTime::now())?;
        fs::rename(staging.entry(), self.path("partial").join(key.digits()))
    }

    /// Returns a folder for a model's files, with those that an earlier attempt has kept.
    pub(crate) fn resume(&self, staging: &Staging, key: Digest) -> io::Result<PathBuf> {
        self.trash().discard(&staging.entry())?;
        match fs::rename(self.path("partial").join(key.digits()), staging.entry()) {
            Ok(()) => Ok(staging.entry().join(FILES_DIR)),
            Err(_) => staging.empty_folder(),
        }
    }

    pub(crate) fn is_fetching(&self, key: Digest) -> bool {
        self.path("staging").join(key.digits()).exists()
    }

    /// Waits until no other thread fetches the model.
    pub(crate) fn stage(&self, key: Digest) -> io::Result<Staging> {
        let path = self.path("staging").join(key.digits());
        loop {
            muster_disk::create_private_dir(&path)?;
            let lock = match File::open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            };
            lock.lock()?;
            if is_at(&lock, &path) {
                return Ok(Staging { path, trash: self.trash(), _lock: lock });
            }
        }
    }

    /// Moves a fetched model into the cache.
    pub(crate) fn commit(&self, staging: &Staging, key: Digest) -> io::Result<CacheLock> {
        self.commit_directory(&staging.entry(), key)
    }

    /// Makes a directory the entry of a key, which the caller has staged.
    pub(crate) fn commit_directory(&self, entry: &Path, key: Digest) -> io::Result<CacheLock> {
        muster_disk::create_private_dir(&entry.join(USERS_DIR))?;
        muster_disk::create_private_dir(&self.path("entries"))?;
        // After a power cut, an entry must not hold empty files.
        sync_file_system(entry)?;
        let lock = File::open(entry)?;
        lock.lock_shared()?;
        match fs::rename(entry, self.entry(key)) {
            Ok(()) => Ok(CacheLock {
                key,
                files: self.entry(key).join(FILES_DIR),
                _lock: LockedFile::new(lock),
            }),
            Err(error) => self.lease(key).ok_or(error),
        }
    }
}

/// A file that remembers the content of a model, so that the model is read only once.
pub(crate) struct ContentFile(PathBuf);

impl ContentFile {
    pub(crate) fn read(&self) -> Option<Content> {
        serde_json::from_slice(&fs::read(&self.0).ok()?).ok()
    }

    pub(crate) fn write(&self, content: Content) -> io::Result<()> {
        write(&self.0, &serde_json::to_string(&content)?)
    }
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    muster_disk::create_private_dir(path.parent().unwrap_or(path))?;
    write_atomic_private(path, text.as_bytes(), Durability::Buffered)
}

impl Staging {
    fn entry(&self) -> PathBuf {
        self.path.join("entry")
    }

    /// Returns an empty folder for the model's files, without what an earlier attempt has left.
    pub(crate) fn empty_folder(&self) -> io::Result<PathBuf> {
        self.trash.discard(&self.entry())?;
        let files = self.entry().join(FILES_DIR);
        fs::create_dir_all(&files)?;
        Ok(files)
    }

    /// Keeps warnings about the files with them, because later replicas do not fetch them.
    pub(crate) fn record_warnings(&self, warnings: &[String]) -> io::Result<()> {
        if warnings.is_empty() {
            return Ok(());
        }
        write(&self.entry().join(WARNINGS_FILE), &serde_json::to_string(warnings)?)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let _ = self.trash.discard(&self.entry());
        let _ = fs::remove_dir(&self.path);
    }
}

impl Cache for Store {
    fn usage(&self) -> u64 {
        usage(&self.root)
    }

    fn entries(&self) -> io::Result<Vec<Entry>> {
        let describe = |path: PathBuf| {
            Some(Entry {
                id: path.file_name()?.to_str()?.to_owned(),
                size: usage(&path),
                last_used: path.join(USERS_DIR).metadata().ok()?.modified().ok()?,
                is_held: lock_unused(&path).is_none(),
            })
        };
        Ok(self.list("entries").filter_map(describe).collect())
    }

    fn evict(&self, ids: &[String]) -> io::Result<()> {
        for path in ids.iter().map(|id| self.path("entries").join(id)) {
            if let Some(_lock) = lock_unused(&path) {
                self.trash().discard(&path)?;
            }
        }
        Ok(())
    }

    fn remove_leftovers(&self) {
        for path in self.list("staging") {
            if let Some(_lock) = lock_unused(&path) {
                let _ = self.trash().discard(&path);
            }
        }
        for path in self.list("partial").filter(|path| age(path) > PARTIAL_LIFETIME) {
            let _ = self.trash().discard(&path);
        }
        for path in self.list("contents").filter(|path| age(path) > REVISION_LIFETIME) {
            let _ = fs::remove_file(path);
        }
        for path in self.list("revisions") {
            let text = fs::read_to_string(&path).unwrap_or_default();
            let key = text.lines().next().and_then(|line| line.parse().ok());
            if key.is_some_and(|key| !self.entry(key).exists()) || age(&path) > REVISION_LIFETIME {
                let _ = fs::remove_file(path);
            }
        }
        let current = crate::server::package_folder(self);
        for path in self.list("servers").filter(|path| *path != current) {
            if age(&path) > REVISION_LIFETIME {
                let _ = self.trash().discard(&path);
            }
        }
        self.trash().leftovers().into_iter().for_each(muster_disk::Discarded::delete);
    }
}

/// Locks a directory if no thread has it and no replica uses it.
pub(crate) fn lock_unused(path: &Path) -> Option<File> {
    let lock = File::open(path).ok()?;
    lock.try_lock().ok()?;
    let users = muster_disk::entries(&path.join(USERS_DIR)).ok()?;
    (is_at(&lock, path) && users.iter().all(|user| is_gone(&user.path()))).then_some(lock)
}

/// Whether the replica that a link leads to is known to have been removed.
fn is_gone(user: &Path) -> bool {
    matches!(user.try_exists(), Ok(false))
}

/// Whether an open directory has not been moved or replaced.
fn is_at(directory: &File, path: &Path) -> bool {
    let both = directory.metadata().ok().zip(path.metadata().ok());
    both.is_some_and(|(open, named)| open.ino() == named.ino())
}

pub(crate) fn age(path: &Path) -> Duration {
    let modified = path.symlink_metadata().and_then(|found| found.modified());
    modified.ok().and_then(|time| SystemTime::now().duration_since(time).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_is_evicted_only_when_neither_a_lease_nor_a_replica_holds_it() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::new(root.path().join("models"));
        let replica = root.path().join("replica");
        let key = Digest::of(b"model");
        let revision = Digest::of(b"revision");
        let staging = store.stage(key).unwrap();
        fs::write(staging.empty_folder().unwrap().join("weights"), "1").unwrap();
        store.remove_leftovers();
        let lease = store.commit(&staging, key).unwrap();
        drop(staging);
        assert!(!store.is_fetching(key));
        store.register(key, &replica).unwrap();
        store.record(revision, key, Some("3")).unwrap();
        let survives = || {
            store.evict(&[key.digits()]).unwrap();
            store.remove_leftovers();
            store.lease_recorded(revision).is_some_and(|(_, version)| version.unwrap() == "3")
        };
        assert!(survives() && lease.files.join("weights").exists());
        fs::create_dir(&replica).unwrap();
        drop(lease);
        assert!(survives());
        fs::remove_dir(&replica).unwrap();
        assert!(!survives() && store.lease(key).is_none());
    }

    #[test]
    fn a_model_whose_users_are_unreadable_is_held() {
        let entry = tempfile::tempdir().unwrap();
        fs::write(entry.path().join(USERS_DIR), "").unwrap();
        assert!(lock_unused(entry.path()).is_none());
    }
}
