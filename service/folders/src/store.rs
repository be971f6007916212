//! The parts that a machine has, in one folder of its disk.
//!
//! ```text
//! ROOT/parts/01/23…   the bytes of a part
//! ROOT/folders/0123…  an empty file for each folder that was whole; its time is that of the last use
//! ROOT/new/           what is being written
//! ROOT/ready/0123…/   a copy for the next job
//! ROOT/lock           held alone by whoever deletes
//! ```

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use muster_blobs::Digest;

use crate::error::Error;
use crate::list::List;

/// Tells the files apart that one process writes.
static WRITTEN: AtomicU64 = AtomicU64::new(0);

/// A folder of parts, which several processes may use at once.
#[derive(Debug, Clone)]
pub struct Store {
    root: PathBuf,
}

/// As long as it is held, nothing is deleted.
#[derive(Debug)]
pub struct Lease(#[allow(dead_code, reason = "it is the lock")] File);

impl Store {
    /// Opens a store; the folder is made if it is not there.
    ///
    /// # Errors
    /// When it cannot be made.
    pub fn open(root: &Path) -> Result<Self, Error> {
        // The programs of users, and perhaps what they should not have written into them.
        let mut private = DirBuilder::new();
        private.mode(0o700).recursive(true);
        for folder in ["parts", "folders", "new", "ready"] {
            let folder = root.join(folder);
            private.create(&folder).map_err(Error::io(&folder))?;
        }
        Ok(Self { root: root.to_owned() })
    }

    /// Where it lies.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Where a part is, whether or not it is there.
    #[must_use]
    pub fn place(&self, part: Digest) -> PathBuf {
        let digits = part.digits();
        self.root.join("parts").join(&digits[..2]).join(&digits[2..])
    }

    pub(crate) fn mark(&self, folder: Digest) -> PathBuf {
        self.root.join("folders").join(folder.digits())
    }

    pub(crate) fn lock(&self) -> Result<File, Error> {
        let path = self.root.join("lock");
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
        file.map_err(Error::io(&path))
    }

    /// Keeps all parts from being evicted until the lease is dropped.
    ///
    /// # Errors
    /// When the store cannot be locked.
    pub fn lease(&self) -> Result<Lease, Error> {
        let file = self.lock()?;
        file.lock_shared().map_err(Error::io(&self.root))?;
        Ok(Lease(file))
    }

    /// The list of a folder, if it is here.
    ///
    /// # Errors
    /// When it is damaged, which another one replaces.
    pub fn list(&self, folder: Digest) -> Result<Option<List>, Error> {
        let Ok(bytes) = fs::read(self.place(folder)) else { return Ok(None) };
        if Digest::of(&bytes) != folder {
            return Ok(None);
        }
        List::decode(&bytes).map(Some)
    }

    /// The parts that a folder lacks here. Without its list nothing else is known to be missing.
    ///
    /// # Errors
    /// When its list cannot be that of a folder.
    pub fn missing(&self, folder: Digest) -> Result<Vec<Digest>, Error> {
        let Some(list) = self.list(folder)? else { return Ok(vec![folder]) };
        // After a power cut a file may be there without its bytes.
        let has = |part, size| fs::metadata(self.place(part)).is_ok_and(|file| file.len() == size);
        let missing: Vec<Digest> =
            list.parts().filter(|(part, size)| !has(*part, *size)).map(|(part, _)| part).collect();
        if missing.is_empty() {
            let mark = self.mark(folder);
            let marked = File::create(&mark).and_then(|file| file.set_modified(SystemTime::now()));
            marked.map_err(Error::io(&mark))?;
        }
        Ok(missing)
    }

    /// A path for what is being written.
    pub(crate) fn new_path(&self) -> PathBuf {
        let number = WRITTEN.fetch_add(1, Ordering::Relaxed);
        self.root.join("new").join(format!("{}-{number}", std::process::id()))
    }

    /// A file for a part that is on its way.
    pub(crate) fn new_file(&self) -> Result<(PathBuf, File), Error> {
        let path = self.new_path();
        let file = File::create(&path).map_err(Error::io(&path))?;
        Ok((path, file))
    }

    /// Puts a part that has come whole in its place.
    pub(crate) fn put(&self, new: &Path, part: Digest) -> Result<(), Error> {
        let place = self.place(part);
        let moved = match fs::rename(new, &place) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let folder = place.parent().unwrap_or(&self.root);
                fs::create_dir_all(folder).and_then(|()| fs::rename(new, &place))
            }
            moved => moved,
        };
        moved.map_err(Error::io(&place))
    }
}

/// All files below a directory, with their sizes.
pub(crate) fn files_below(directory: &Path) -> Vec<(PathBuf, u64)> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(found) if found.is_dir() => all.extend(files_below(&entry.path())),
            Ok(found) => all.push((entry.path(), found.len())),
            // Somebody has just deleted it.
            Err(_) => {}
        }
    }
    all
}
