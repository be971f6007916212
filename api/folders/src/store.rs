//! A machine's on-disk store of parts.
//!
//! ```text
//! ROOT/parts/01/23…   the bytes of a part
//! ROOT/folders/0123…  an empty marker for each complete folder; its mtime is the time of last use
//! ROOT/kept/0123…     an empty marker for each folder that must not be evicted
//! ROOT/new/           temporary files
//! ROOT/ready/0123…/   a spare unpacked copy for the next job
//! ROOT/lock           locked exclusively during eviction
//! ```

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use muster_blobs::Digest;
use muster_disk::{LockedFile, Touch as _};
use muster_model::run_record::Code;

use crate::boot_stamp;
use crate::content::Content;
use crate::error::Error;
use crate::list::List;

/// Makes the names of this process's temporary files unique.
static NEXT_TEMP_ID: AtomicU64 = AtomicU64::new(0);

/// A directory of parts, which several processes may use at once.
#[derive(Debug, Clone)]
pub struct Store {
    root: PathBuf,
}

/// Prevents others from evicting from the store while it is held.
pub type CacheLock = LockedFile;

impl Store {
    /// Opens a store, creating its directories if needed.
    ///
    /// # Errors
    /// If they cannot be created.
    pub fn open(root: &Path) -> Result<Self, Error> {
        // The store holds users' code, which may contain secrets.
        for folder in ["parts", "folders", "kept", "new", "ready"] {
            let folder = root.join(folder);
            muster_disk::create_private_dir(&folder).map_err(Error::io(&folder))?;
        }
        Ok(Self { root: root.to_owned() })
    }

    /// Returns the store's directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of a part, whether or not it exists.
    pub fn part_path(&self, part: Digest) -> PathBuf {
        let digits = part.digits();
        self.root.join("parts").join(&digits[..2]).join(&digits[2..])
    }

    pub(crate) fn marker_path(&self, folder: Digest) -> PathBuf {
        self.root.join("folders").join(folder.digits())
    }

    pub(crate) fn lock(&self) -> Result<File, Error> {
        let path = self.root.join("lock");
        // NFS grants a shared lock only to a reader, and an exclusive one only to a writer.
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        file.map_err(Error::io(&path))
    }

    /// Keeps all parts from being evicted until the lease is dropped.
    ///
    /// # Errors
    /// When the store cannot be locked.
    pub fn lease(&self) -> Result<CacheLock, Error> {
        let file = self.lock()?;
        file.lock_shared().map_err(Error::io(&self.root))?;
        Ok(CacheLock::new(file))
    }

    /// Keeps exactly these folders from being evicted, also after a restart.
    ///
    /// # Errors
    /// If a marker cannot be written or deleted.
    pub fn keep(&self, folders: &HashSet<Digest>) -> Result<(), Error> {
        let before = self.kept().map_err(Error::io(&self.root))?;
        let marker = |folder: &Digest| self.root.join("kept").join(folder.digits());
        for path in folders.difference(&before).map(marker) {
            File::create(&path).map_err(Error::io(&path))?;
        }
        for path in before.difference(folders).map(marker) {
            fs::remove_file(&path).map_err(Error::io(&path))?;
        }
        Ok(())
    }

    /// Returns the folders of the latest call of [`Store::keep`].
    ///
    /// # Errors
    /// If their markers cannot be listed.
    pub fn kept(&self) -> io::Result<HashSet<Digest>> {
        self.marked("kept")
    }

    /// Returns the folders that have a marker in a directory of the store.
    pub(crate) fn marked(&self, directory: &str) -> io::Result<HashSet<Digest>> {
        let markers = muster_disk::entries(&self.root.join(directory))?.into_iter();
        let folders = markers
            .filter_map(|marker| format!("sha256:{}", marker.file_name().to_str()?).parse().ok());
        Ok(folders.collect())
    }

    /// Returns the list of a folder, or `None` if it is missing or does not match its digest.
    ///
    /// # Errors
    /// If the list cannot be read, or matches its digest but is invalid.
    pub fn list(&self, folder: Digest) -> Result<Option<List>, Error> {
        let bytes = muster_disk::read_optional(&self.part_path(folder));
        let Some(bytes) = bytes.map_err(Error::io(&self.root))? else { return Ok(None) };
        if Digest::of(&bytes) != folder {
            return Ok(None);
        }
        List::decode(&bytes).map(Some)
    }

    /// Returns the list of a run's code, and counts that as a use. If parts of it are missing,
    /// `code` becomes [`Code::Expired`].
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn open_code(&self, code: &mut Code) -> Result<Option<List>, Error> {
        let Code::Stored(digest) = code else { return Ok(None) };
        let list = match digest.parse() {
            Ok(folder) if self.missing(folder)?.is_empty() => self.list(folder)?,
            _ => None,
        };
        if list.is_none() {
            *code = Code::Expired;
        }
        Ok(list)
    }

    /// Returns the bytes of a file whose parts are in the store.
    ///
    /// # Errors
    /// If a part cannot be read.
    pub fn read(&self, content: &Content) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        for path in content.digests().iter().map(|part| self.part_path(*part)) {
            bytes.extend(fs::read(&path).map_err(Error::io(&path))?);
        }
        Ok(bytes)
    }

    /// Returns the missing parts of a folder, and marks the folder as used if there are none. If
    /// the list is missing, only the list is returned.
    ///
    /// # Errors
    /// If the list is invalid, or the marker cannot be written.
    pub fn missing(&self, folder: Digest) -> Result<Vec<Digest>, Error> {
        let list = match self.list(folder) {
            Ok(Some(list)) => list,
            // A new copy replaces an unreadable list.
            Ok(None) | Err(Error::Io { .. }) => return Ok(vec![folder]),
            Err(error) => return Err(error),
        };
        let missing = list.parts().filter(|(part, size)| !self.has(*part, *size));
        let missing: Vec<Digest> = missing.map(|(part, _)| part).collect();
        if missing.is_empty() {
            let marker_path = self.marker_path(folder);
            let marked = File::create(&marker_path).and_then(|file| file.touch(SystemTime::now()));
            marked.map_err(Error::io(&marker_path))?;
        }
        Ok(missing)
    }

    /// Stores the list of `folder` if that is the empty folder. No other machine needs to have it,
    /// so a job without files also starts in a cluster that was restored from a backup.
    pub(crate) fn add_if_empty(&self, folder: Digest) -> Result<(), Error> {
        let bytes = List::default().encode();
        if folder != Digest::of(&bytes) {
            return Ok(());
        }
        let (path, mut file) = self.create_temp_file()?;
        io::Write::write_all(&mut file, &bytes).map_err(Error::io(&path))?;
        self.put(&path, &file, folder)
    }

    /// Counts this moment as a use of those of the folders that are complete.
    ///
    /// # Errors
    /// If a marker cannot be written.
    pub fn mark_used(&self, folders: &HashSet<Digest>) -> io::Result<()> {
        for folder in folders {
            let path = self.marker_path(*folder);
            if let Some(marker) = muster_disk::optional(&path, File::open(&path))? {
                marker.touch(SystemTime::now())?;
            }
        }
        Ok(())
    }

    /// Returns whether a part is intact. One from before the machine started is hashed once.
    pub(crate) fn has(&self, part: Digest, size: u64) -> bool {
        let path = self.part_path(part);
        let Ok(metadata) = fs::metadata(&path) else { return false };
        if metadata.len() == size && boot_stamp::is_set(&metadata) {
            return true;
        }

        match Digest::of_file(&path) {
            Ok(digest) if digest == part => {
                boot_stamp::set(&path);
                metadata.len() == size
            }
            Ok(_) => {
                // Other machines must not be offered it.
                let _ = fs::remove_file(&path);
                false
            }
            Err(_) => false,
        }
    }

    /// Returns a unique temporary path.
    pub(crate) fn temp_path(&self) -> PathBuf {
        let number = NEXT_TEMP_ID.fetch_add(1, Ordering::Relaxed);
        self.root.join("new").join(format!("{}-{number}", std::process::id()))
    }

    /// Creates a temporary file for an incoming part.
    pub(crate) fn create_temp_file(&self) -> Result<(PathBuf, File), Error> {
        let path = self.temp_path();
        let file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = file.map_err(Error::io(&path))?;
        Ok((path, file))
    }

    /// Moves a complete part from its temporary `file`, whose path is `new`, into the store.
    pub(crate) fn put(&self, new: &Path, file: &File, part: Digest) -> Result<(), Error> {
        boot_stamp::set_on(file);
        let part_path = self.part_path(part);
        let moved = match fs::rename(new, &part_path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let folder = part_path.parent().unwrap_or(&self.root);
                fs::create_dir_all(folder).and_then(|()| fs::rename(new, &part_path))
            }
            moved => moved,
        };
        moved.map_err(Error::io(&part_path))
    }
}

/// All files below a directory, with their sizes.
pub(crate) fn files_below(directory: &Path) -> Vec<(PathBuf, u64)> {
    // The directory may be a link to another disk.
    let files =
        muster_disk::walk_inside(directory).flatten().filter(|entry| !entry.metadata.is_dir());
    files.map(|entry| (entry.path, entry.metadata.len())).collect()
}
