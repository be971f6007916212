//! Lists and hashes a file or folder of this machine.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::{Error, Index, IndexBuilder};
use crate::content::Content;
use crate::digest_cache::DigestCache;
use crate::list::{Entry, EntryKind};
use crate::parallel;

/// How many entries are hashed in parallel before they are encoded.
const BATCH_ENTRIES: usize = 2048;
/// Remembering the digests of smaller files would take too much memory.
const MIN_CACHED_BYTES: u64 = 1 << 20;

/// Which symbolic links count as what they lead to. Any other is an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Links {
    All,
    /// For files from elsewhere, which must not name those of this machine.
    WithinFolder,
}

/// How to make the index of local files.
pub struct Scanner<'a> {
    pub links: Links,
    /// The file that remembers digests between scans.
    pub cache: Option<&'a Path>,
    /// Gets the size of each file that is done.
    pub on_bytes: &'a (dyn Fn(u64) + Sync),
}

struct Walk<'a> {
    scanner: &'a Scanner<'a>,
    root: &'a Path,
    started: SystemTime,
    known: DigestCache,
    hashed: DigestCache,
    /// The devices and inodes of the directories that are being listed.
    parents: Vec<(u64, u64)>,
    batch: Vec<(PathBuf, Metadata)>,
    index: IndexBuilder,
}

impl Scanner<'_> {
    /// Returns the index of a folder's contents or of one file, and the directory from which its
    /// paths start. `source` is absolute. Blocks.
    ///
    /// # Errors
    /// If an entry cannot be read, or is neither a file nor a folder.
    pub fn scan(&self, source: &Path) -> Result<(Index, PathBuf), Error> {
        if self.links == Links::WithinFolder && source.is_symlink() {
            return Err(Error::OutwardLink(source.file_name().unwrap_or_default().into()));
        }
        let file = if source.is_dir() { None } else { source.parent().zip(source.file_name()) };
        let root = file.map_or(source, |(parent, _)| parent);
        let root = fs::canonicalize(root).map_err(Error::file(root))?;

        let mut walk = Walk {
            scanner: self,
            root: &root,
            started: SystemTime::now(),
            known: self.cache.map(DigestCache::read).unwrap_or_default(),
            hashed: DigestCache::default(),
            parents: Vec::new(),
            batch: Vec::new(),
            index: IndexBuilder::default(),
        };
        match file {
            Some((_, name)) => walk.visit(name.into())?,
            None => walk.visit_entries(Path::new(""))?,
        }
        walk.hash_batch()?;

        if let Some(cache) = self.cache {
            walk.hashed.write(cache);
        }
        Ok((walk.index.finish(), root))
    }
}

impl Walk<'_> {
    fn visit_entries(&mut self, path: &Path) -> Result<(), Error> {
        let directory = self.root.join(path);
        let failed = Error::file(&directory);
        if muster_disk::is_too_deep(path) {
            return Err(Error::file(self.root)(muster_disk::too_deep(path)));
        }
        let metadata = fs::metadata(&directory).map_err(&failed)?;
        let identity = (metadata.dev(), metadata.ino());
        if self.parents.contains(&identity) {
            return Err(Error::Cycle(path.to_owned()));
        }

        let mut names = Vec::new();
        for entry in fs::read_dir(&directory).map_err(&failed)? {
            names.push(entry.map_err(&failed)?.file_name());
        }
        names.sort_unstable();

        self.parents.push(identity);
        for name in names {
            self.visit(path.join(name))?;
        }
        self.parents.pop();
        Ok(())
    }

    fn visit(&mut self, path: PathBuf) -> Result<(), Error> {
        let on_disk = self.root.join(&path);
        if self.scanner.links == Links::WithinFolder
            && on_disk.is_symlink()
            && !fs::canonicalize(&on_disk).is_ok_and(|target| target.starts_with(self.root))
        {
            return Err(Error::OutwardLink(path));
        }
        if self.batch.len() == BATCH_ENTRIES {
            self.hash_batch()?;
        }

        let metadata = fs::metadata(&on_disk).map_err(Error::file(&on_disk))?;
        if metadata.is_dir() {
            self.batch.push((path.clone(), metadata));
            return self.visit_entries(&path);
        }
        if !metadata.is_file() {
            return Err(Error::SpecialFile(path));
        }
        self.batch.push((path, metadata));
        Ok(())
    }

    fn hash_batch(&mut self) -> Result<(), Error> {
        let batch = std::mem::take(&mut self.batch);
        let kinds = parallel::try_map(&batch, |(path, metadata)| self.kind_of(path, metadata))?;
        for ((path, metadata), kind) in batch.into_iter().zip(kinds) {
            if let EntryKind::File { content, .. } = &kind
                && content.size() >= MIN_CACHED_BYTES
            {
                self.hashed.insert(&path, &metadata, self.started, content);
            }
            self.index.add(Entry { path, kind })?;
        }
        Ok(())
    }

    fn kind_of(&self, path: &Path, metadata: &Metadata) -> Result<EntryKind, Error> {
        if metadata.is_dir() {
            return Ok(EntryKind::Directory);
        }

        let on_disk = self.root.join(path);
        let content = match self.known.content(path, metadata) {
            Some(content) => content,
            None => Content::of_file(&on_disk).map_err(Error::file(&on_disk))?,
        };
        if content.size() != metadata.len() {
            return Err(Error::Changed(path.to_owned()));
        }
        (self.scanner.on_bytes)(content.size());

        let mode = if metadata.mode() & 0o100 == 0 { 0o644 } else { 0o755 };
        Ok(EntryKind::File { content, mode })
    }
}
