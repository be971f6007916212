//! A pool of preallocated segments, filled by a background thread.
//!
//! Writing 16 MiB of zeros takes tens of milliseconds, too long for an append. The pool has two
//! spare segments. An append with entries may only take one if another remains; the last one is
//! reserved for terms, votes and compaction marks, so that they can still be written when the disk
//! is full.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{Builder, JoinHandle};

use tracing::warn;

use crate::error::Error;
use crate::files::{create_zeroed, free_bytes, list};

use super::segment;

/// The size of the pool.
const SPARE_SEGMENTS: usize = 2;

const SPARE_PREFIX: &str = "spare-";

/// A durable file of zeros with the size of a segment.
#[derive(Debug)]
pub(crate) struct SpareSegment {
    pub(crate) file: File,
    pub(crate) path: PathBuf,
}

/// The pool and its thread.
#[derive(Debug)]
pub(crate) struct SegmentPool {
    shared: Arc<Shared>,
    worker: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    segment_bytes: u64,
    pool: Mutex<Pool>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Pool {
    ready: VecDeque<SpareSegment>,
    /// The last number in a file name. Numbers only make names unique.
    last_number: u64,
    /// Why the last segment could not be created. The thread retries when the next segment is
    /// taken.
    failed: Option<io::Error>,
    stopping: bool,
}

impl SegmentPool {
    /// Reuses the spare segments of an earlier process, and starts to create the missing ones.
    pub(crate) fn start(dir: &Path, segment_bytes: u64) -> Result<Self, Error> {
        let mut pool = Pool::default();
        for path in list(dir)? {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let Some(number) = name.strip_prefix(SPARE_PREFIX) else { continue };
            let usable = number.parse::<u64>().ok().zip(reuse(&path, segment_bytes));
            match usable {
                Some((number, file)) if pool.ready.len() < SPARE_SEGMENTS => {
                    pool.last_number = pool.last_number.max(number);
                    pool.ready.push_back(SpareSegment { file, path });
                }
                _ => fs::remove_file(&path).map_err(Error::io("remove", &path))?,
            }
        }
        let shared = Arc::new(Shared {
            dir: dir.to_owned(),
            segment_bytes,
            pool: Mutex::new(pool),
            changed: Condvar::new(),
        });
        let worker = Builder::new()
            .name("muster-wal-spare".to_owned())
            .spawn({
                let shared = Arc::clone(&shared);
                move || shared.fill()
            })
            .map_err(Error::io("start a thread for", dir))?;
        Ok(Self { shared, worker: Some(worker) })
    }

    /// Takes a segment, leaving at least `keep` in the pool. Waits for the thread if necessary.
    ///
    /// # Errors
    /// If no segment could be created.
    pub(crate) fn take(&self, keep: usize) -> io::Result<SpareSegment> {
        let mut pool = self.shared.lock();
        // Retry after an earlier failure.
        pool.failed = None;
        self.shared.changed.notify_all();
        loop {
            if pool.ready.len() > keep {
                let spare = pool.ready.pop_front().expect("there are more than `keep`");
                self.shared.changed.notify_all();
                return Ok(spare);
            }
            // Not reset here: the thread waits for the next `take`.
            if let Some(failed) = &pool.failed {
                return Err(clone_io_error(failed));
            }
            pool = self.shared.changed.wait(pool).expect(LOCK_NOT_POISONED);
        }
    }

    /// Tries again to fill the pool after a failure, if the disk has room now. Returns whether the
    /// pool is full or can be filled.
    pub(crate) fn refill(&self) -> bool {
        if self.ready() >= SPARE_SEGMENTS {
            return true;
        }
        if self.shared.lock().failed.is_none() {
            return true;
        }
        if free_bytes(&self.shared.dir).unwrap_or(0) < self.shared.segment_bytes {
            return false;
        }
        self.shared.lock().failed = None;
        self.shared.changed.notify_all();
        true
    }

    /// Returns a segment that was not used.
    pub(crate) fn put_back(&self, spare: SpareSegment) {
        self.shared.lock().ready.push_front(spare);
    }

    /// How many segments are ready.
    pub(crate) fn ready(&self) -> usize {
        self.shared.lock().ready.len()
    }

    /// Creates a segment of another size, in this thread.
    pub(crate) fn create(&self, bytes: u64) -> io::Result<SpareSegment> {
        let number = self.shared.lock().next_number();
        self.shared.create(number, bytes)
    }
}

impl Drop for SegmentPool {
    fn drop(&mut self) {
        self.shared.lock().stopping = true;
        self.shared.changed.notify_all();
        if let Some(worker) = self.worker.take() {
            // The thread does not panic, and there would be nothing left to do if it did.
            let _ = worker.join();
        }
    }
}

impl Pool {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

const LOCK_NOT_POISONED: &str = "nothing that holds this lock panics";

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock().expect(LOCK_NOT_POISONED)
    }

    /// The body of the background thread, which keeps the pool full.
    fn fill(&self) {
        let mut pool = self.lock();
        loop {
            if pool.stopping {
                return;
            }
            if pool.ready.len() >= SPARE_SEGMENTS || pool.failed.is_some() {
                pool = self.changed.wait(pool).expect(LOCK_NOT_POISONED);
                continue;
            }
            let number = pool.next_number();
            drop(pool);
            let created = self.create(number, self.segment_bytes);
            pool = self.lock();
            match created {
                Ok(spare) => pool.ready.push_back(spare),
                Err(error) => {
                    warn!(dir = %self.dir.display(), %error, "cannot preallocate a log segment");
                    pool.failed = Some(error);
                }
            }
            self.changed.notify_all();
        }
    }

    fn create(&self, number: u64, bytes: u64) -> io::Result<SpareSegment> {
        // Do not fill the disk just to find that it is too small.
        if free_bytes(&self.dir).unwrap_or(0) < bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let path = self.dir.join(format!("{SPARE_PREFIX}{number}"));
        // After a crash, the next start removes files with this name.
        let temporary = self.dir.join(format!("{SPARE_PREFIX}{number}.new"));
        let file = create_zeroed(&temporary, bytes)?;
        fs::rename(&temporary, &path).inspect_err(|_| drop(fs::remove_file(&temporary)))?;
        Ok(SpareSegment { file, path })
    }
}

/// Opens a spare segment of an earlier process, if it has the right size and nothing but zeros.
/// Only a head is allowed, written just before a crash, and overwritten with zeros.
fn reuse(path: &Path, segment_bytes: u64) -> Option<File> {
    let mut file = File::options().read(true).write(true).open(path).ok()?;
    if file.metadata().ok()?.len() != segment_bytes {
        return None;
    }
    let mut content = Vec::new();
    file.read_to_end(&mut content).ok()?;
    let (head, rest) = content.split_at_checked(segment::HEAD_BYTES)?;
    if !segment::is_zeroed(rest) {
        return None;
    }
    if !segment::is_zeroed(head) {
        use std::os::unix::fs::FileExt as _;
        file.write_all_at(&[0; segment::HEAD_BYTES], 0).ok()?;
    }
    // The zeros may only be in the page cache so far.
    file.sync_all().ok()?;
    Some(file)
}

/// `io::Error` is not `Clone`; keep its code or kind.
fn clone_io_error(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => error.kind().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_preallocated_and_the_last_one_is_reserved() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let pool = SegmentPool::start(dir.path(), 8192).expect("a directory");
        let spare = pool.take(1).expect("enough disk space");
        assert_eq!(spare.file.metadata().expect("a file").len(), 8192);
        let next = pool.take(1).expect("enough disk space");
        assert_ne!(next.path, spare.path);
        assert!(pool.ready() >= 1);
    }

    #[test]
    fn segments_of_an_earlier_process_are_reused_or_removed() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let put = |name: &str, content: &[u8]| {
            fs::write(dir.path().join(name), content).expect("enough disk space");
        };
        let mut with_head = vec![0; 8192];
        with_head[3] = 1;
        let mut used = vec![0; 8192];
        used[5000] = 1;
        put("spare-7", &with_head);
        put("spare-8", &used);
        put("spare-9", &[0; 100]);
        put("spare-10.new", &[0; 8192]);
        put("other", b"kept");
        let pool = SegmentPool::start(dir.path(), 8192).expect("a directory");
        let first = pool.take(1).expect("enough disk space");
        assert_eq!(first.path, dir.path().join("spare-7"));
        assert_eq!(fs::read(&first.path).expect("a file"), vec![0; 8192]);
        drop(pool);
        for path in list(dir.path()).expect("a directory") {
            let content = fs::read(&path).expect("a file");
            match path.file_name().and_then(|name| name.to_str()) {
                Some("other") => assert_eq!(content, b"kept"),
                _ => assert!(content == vec![0; 8192], "{}", path.display()),
            }
        }
    }
}
