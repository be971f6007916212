//! The store of saved versions: copies of files that a later start or run may overwrite.
//!
//! ```text
//! logs/<job uid>/kept/                      what a run had in the user's folders at its end
//! logs/<job uid>/.muster-saved/before-<N>/  what it had there before generation N
//! <workspace>/.muster-saved/before-<N>/     the same, for a private workspace
//! ```
//!
//! These directories share unchanged files with each other by hard links, but never with the
//! originals, which can be overwritten in place. They are deleted only together with their job.
//!
//! Everything here but [`budget`] blocks, and runs with the job's rights.

pub(crate) mod budget;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use muster_disk::{Touch as _, is_stored_time};
use muster_folders::outputs::{modification_time, with_path};
use muster_privileges::untrusted;

/// The directory of the versions from the end of a run, in that of the job's logs.
pub const KEPT_DIR: &str = "kept";
/// For more entries, it is faster to flush the whole file system than each of them.
const MAX_SYNCED_ENTRIES: usize = 500;

/// One version of a file or a link.
#[derive(Debug)]
pub(crate) struct Version {
    /// Its path in a directory of saved versions.
    pub(crate) place: PathBuf,
    /// The path from which it is copied.
    pub(crate) source: PathBuf,
    pub(crate) size: u64,
    pub(crate) modified_ns: i64,
    /// The text of a symbolic link.
    pub(crate) link: Option<PathBuf>,
}

/// Why a version is not saved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{} has changed", .0.display())]
    Changed(PathBuf),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Version {
    /// Returns the present version of a regular file.
    pub(crate) fn of_file(source: PathBuf, place: PathBuf) -> Option<Self> {
        let found = fs::symlink_metadata(&source).ok().filter(fs::Metadata::is_file)?;
        let modified_ns = modification_time(&found);
        Some(Self { place, source, size: found.len(), modified_ns, link: None })
    }

    /// Whether a directory of saved versions has this one.
    pub(crate) fn is_in(&self, directory: &Path) -> bool {
        let copy = directory.join(&self.place);
        match &self.link {
            Some(text) => fs::read_link(copy).is_ok_and(|found| found == *text),
            None => fs::symlink_metadata(copy).is_ok_and(|found| {
                found.is_file()
                    && found.len() == self.size
                    && is_stored_time(modification_time(&found), self.modified_ns)
            }),
        }
    }

    /// The kernel shares the blocks instead where the file system can.
    fn copy_to(&self, to: &Path) -> Result<(), Error> {
        let source = match untrusted::open(&self.source) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(Error::Changed(self.source.clone()));
            }
            source => source.map_err(with_path(&self.source))?,
        };
        let mode = source.metadata()?.mode() & 0o777;
        let mut target = File::options().write(true).create_new(true).mode(mode).open(to)?;
        let mut write = || {
            io::copy(&mut io::Read::take(&source, self.size), &mut target)
                .map_err(with_path(&self.source))?;
            let after = source.metadata()?;
            if after.len() != self.size || modification_time(&after) != self.modified_ns {
                return Err(Error::Changed(self.source.clone()));
            }
            Ok(target.touch(after.modified()?)?)
        };
        write().inspect_err(|_| drop(fs::remove_file(to)))
    }
}

/// A directory of saved versions that readers do not see yet.
#[derive(Debug)]
pub(crate) struct Staging<'a> {
    directory: PathBuf,
    /// The directories with which it shares unchanged files.
    earlier: &'a [PathBuf],
    unsynced: BTreeSet<PathBuf>,
}

impl<'a> Staging<'a> {
    /// Creates the directory, or continues with what an interrupted agent has left in it. It fails
    /// if the parent is missing, as after the job's deletion.
    pub(crate) fn open(directory: PathBuf, earlier: &'a [PathBuf]) -> io::Result<Self> {
        if !directory.is_dir() {
            DirBuilder::new().mode(0o700).create(&directory).map_err(with_path(&directory))?;
        }
        Ok(Self { directory, earlier, unsynced: BTreeSet::new() })
    }

    /// Adds a version, or nothing.
    pub(crate) fn add(&mut self, version: &Version) -> Result<(), Error> {
        if !version.is_in(&self.directory) {
            // Creating the parents must not bring back the directory of a deleted job.
            fs::metadata(&self.directory)?;
            let target = self.directory.join(&version.place);
            fs::create_dir_all(target.parent().unwrap_or(&target))?;
            if target.symlink_metadata().is_ok() {
                fs::remove_file(&target)?;
            }
            let share = |earlier: &PathBuf| {
                version.is_in(earlier)
                    && fs::hard_link(earlier.join(&version.place), &target).is_ok()
            };
            if let Some(text) = &version.link {
                symlink(text, &target)?;
            } else if !self.earlier.iter().any(share) {
                version.copy_to(&target)?;
            }
        }

        // A link cannot be opened, and is durable with its directory.
        let entries = version.place.ancestors().skip(usize::from(version.link.is_some()));
        self.unsynced.extend(entries.map(|path| self.directory.join(path)));
        Ok(())
    }

    /// Makes the files durable, and puts them in the place of `target`.
    pub(crate) fn publish(self, target: &Path) -> io::Result<()> {
        let synced = if self.unsynced.len() > MAX_SYNCED_ENTRIES {
            File::open(&self.directory).and_then(|directory| Ok(rustix::fs::syncfs(directory)?))
        } else {
            self.unsynced.iter().rev().try_for_each(|path| sync(path))
        };
        if let Err(error) = synced {
            return muster_disk::remove_tree(&self.directory).and(Err(error));
        }
        muster_disk::remove_tree(target)?;
        fs::rename(&self.directory, target)?;
        sync(target.parent().unwrap_or(target))
    }
}

pub(crate) fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all().map_err(with_path(path))
}
