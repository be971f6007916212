//! Writes the entries of a tree into a hidden directory. Everything here blocks.
//!
//! Nobody else can write there. An entry is created only in a directory that the receiver has
//! created itself, and never replaces another, so no path leads through a link.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, fchown};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_disk::open_directory;
use muster_outputs::versions::is_plain;
use rustix::fs::{AtFlags, Gid, Mode, OFlags, Timespec, Timestamps, Uid};

use super::chunks::CHUNK_BYTES;
use super::entry::{Entry, Kind};
use super::write::for_each_piece;
use crate::outputs::{join, with_path};

/// The name of the tree's top in the hidden directory.
pub(super) const TOP: &str = "data";
/// A copy has no set-user-ID or set-group-ID programs.
const FILE_MODE_MASK: u32 = 0o777;
const DIRECTORY_MODE_MASK: u32 = 0o3777;
/// With these bits, every account can list and enter a directory.
const PUBLIC_MODE: u32 = 0o055;
/// The rights of a directory's group and of all others.
const NON_OWNER_MODE: u32 = 0o077;
/// A shorter run of zeros saves no room as a hole.
const MIN_HOLE_BYTES: usize = 4096;
static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

/// Gets the length of each piece of a file that is written.
pub type OnBytes = Arc<dyn Fn(usize) + Send + Sync>;

/// Which owner and mode a directory gets that several streams have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overlap {
    /// Those of the last stream.
    Last,
    /// Those that keep the entries of each stream from the accounts that could not reach them. The
    /// transfer fails if there are none. This applies only to root, which keeps owners.
    Strictest,
}

/// Whom a tree is received for.
pub(super) enum Purpose {
    /// A node keeps all attributes, and the owners if it is root.
    Copy(Overlap),
    /// A reader owns the files and can write to the directories. The links are
    /// [marked](super::is_downloaded).
    Download(OnBytes),
}

/// What has been received.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of files and links.
    pub files: u64,
    pub bytes: u64,
    /// One of the links that lead out of the tree, and its target.
    pub outward_link: Option<(PathBuf, PathBuf)>,
}

/// Writes entries into a [`Staging`](super::Staging). Several threads may use it at once.
pub struct Receiver {
    /// The hidden directory.
    pub(super) directory: File,
    /// Where the tree is going to be, for messages.
    pub(super) destination: PathBuf,
    purpose: Purpose,
    keeps_owners: bool,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// The directories that exist, each with its entry if it has had one.
    directories: BTreeMap<PathBuf, Option<Entry>>,
    pub(super) summary: Summary,
    /// Whether a whole stream has been received, whose entries win over those of the next.
    pub(super) has_tree: bool,
    /// Whether the hidden directory is being deleted.
    pub(super) is_discarded: bool,
}

impl Receiver {
    pub(super) fn new(directory: File, destination: PathBuf, purpose: Purpose) -> Self {
        let keeps_owners =
            matches!(purpose, Purpose::Copy(_)) && rustix::process::geteuid().is_root();
        Self { directory, destination, purpose, keeps_owners, state: Mutex::default() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes an entry with its content, and any directories above it that are missing.
    ///
    /// # Errors
    /// If its path is taken, its content ends early, or it cannot be written.
    pub fn add(&self, entry: &Entry, content: &mut dyn BufRead) -> io::Result<()> {
        let added = match &entry.kind {
            Kind::Directory => self.add_directory(entry),
            Kind::File { .. } => self.add_leaf(entry, |path| self.write_file(path, entry, content)),
            Kind::Link(target) => self.add_leaf(entry, |path| self.write_link(path, entry, target)),
        };
        added.map_err(|error| with_path(&join(&self.destination, &entry.path))(error))
    }

    /// Gives `path` a copy of the directory, file or link at `source` on this machine.
    pub(super) fn add_local(&self, path: &Path, source: &Path) -> io::Result<()> {
        let metadata = source.symlink_metadata().map_err(with_path(source))?;
        match Entry::of(path, source, &metadata)? {
            Some(entry) if metadata.is_file() => {
                let file = File::open(source).map_err(with_path(source))?;
                let capacity = metadata.len().min(CHUNK_BYTES as u64) as usize;
                self.add(&entry, &mut BufReader::with_capacity(capacity, file))
            }
            Some(entry) => self.add(&entry, &mut io::empty()),
            None => Ok(()),
        }
    }

    /// Gives a file that has been added a second name.
    pub(super) fn add_hard_link(&self, entry: &Entry, original: &Path) -> io::Result<()> {
        let original = self.prepare(original)?;
        self.add_leaf(entry, |path| {
            let directory = &self.directory;
            Ok(rustix::fs::linkat(directory, &original, directory, path, AtFlags::empty())?)
        })
    }

    /// Takes back a file, if it has been added.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        match rustix::fs::unlinkat(&self.directory, self.prepare(path)?, AtFlags::empty()) {
            Err(rustix::io::Errno::NOENT) => Ok(()),
            removed => Ok(removed?),
        }
    }

    /// Creates a directory and those above it, unless the receiver has done so before.
    pub(crate) fn create_directories(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        if state.is_discarded {
            return Err(ErrorKind::Interrupted.into());
        }
        if !is_plain(path) {
            return Err(io::Error::other("it leads out of the copy"));
        }
        let missing = path.ancestors().take_while(|it| !state.directories.contains_key(*it));
        for path in missing.collect::<Vec<_>>().into_iter().rev() {
            rustix::fs::mkdirat(&self.directory, staged(path), Mode::from_raw_mode(0o777))?;
            state.directories.insert(path.to_owned(), None);
        }
        Ok(())
    }

    /// Creates the directories above an entry, and returns its path in the hidden directory.
    fn prepare(&self, path: &Path) -> io::Result<PathBuf> {
        path.parent().map_or(Ok(()), |parent| self.create_directories(parent))?;
        Ok(staged(path))
    }

    fn add_directory(&self, entry: &Entry) -> io::Result<()> {
        self.create_directories(&entry.path)?;
        let is_protected =
            self.keeps_owners && matches!(self.purpose, Purpose::Copy(Overlap::Strictest));
        let mut state = self.state();
        let known = state.directories.entry(entry.path.clone()).or_default();
        *known = Some(match known.take() {
            Some(earlier) if is_protected => strictest(earlier, entry.clone())?,
            _ => entry.clone(),
        });
        Ok(())
    }

    /// Adds a file or a link, which `create` makes at a path in the hidden directory.
    fn add_leaf(
        &self,
        entry: &Entry,
        create: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let created = create(&self.prepare(&entry.path)?);
        let mut state = self.state();
        match created {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && state.has_tree => {
                return Ok(());
            }
            created => created?,
        }

        let summary = &mut state.summary;
        summary.files += 1;
        summary.bytes += entry.size();
        if let Kind::Link(target) = &entry.kind
            && leads_out(target, entry.path.iter().skip(1).count())
        {
            summary.outward_link.get_or_insert_with(|| (entry.path.clone(), target.clone()));
        }
        Ok(())
    }

    /// Long runs of zeros become holes, except in a node's copy of a file that has none: a program
    /// may have written them to reserve the room.
    fn write_file(&self, path: &Path, entry: &Entry, content: &mut dyn BufRead) -> io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file =
            File::from(rustix::fs::openat(&self.directory, path, flags, Mode::RUSR | Mode::WUSR)?);

        let allows_holes = entry.is_sparse || matches!(self.purpose, Purpose::Download(_));
        let mut offset = 0;
        let mut has_holes = false;
        for_each_piece(content, entry.size(), |piece| {
            if !allows_holes || piece.len() < MIN_HOLE_BYTES || *piece != ZEROS[..piece.len()] {
                file.write_all_at(piece, offset)?;
            } else if !std::mem::replace(&mut has_holes, true) {
                file.set_len(entry.size())?;
            }
            offset += piece.len() as u64;
            if let Purpose::Download(on_bytes) = &self.purpose {
                on_bytes(piece.len());
            }
            Ok(())
        })?;
        self.set_attributes(&file, entry)
    }

    fn write_link(&self, path: &Path, entry: &Entry, target: &Path) -> io::Result<()> {
        let directory = &self.directory;
        rustix::fs::symlinkat(target, directory, path)?;
        if self.keeps_owners {
            let uid = Uid::from_raw_unchecked(entry.uid);
            let gid = Gid::from_raw_unchecked(entry.gid);
            rustix::fs::chownat(directory, path, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        if matches!(self.purpose, Purpose::Download(_)) {
            let mark = times(Timespec { tv_sec: 0, tv_nsec: 0 });
            rustix::fs::utimensat(directory, path, &mark, AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    }

    /// Gives the directories their attributes, which may close them. So this comes after the last
    /// entry, and goes from the inside out. The top stays open to its owner until `move_top`
    /// has run, because renaming a directory writes to it.
    pub(super) fn seal(&self, move_top: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut directories = std::mem::take(&mut self.state().directories);
        let open = |path: &Path| open_directory(&self.directory, &staged(path));
        let top = directories.remove(Path::new("")).flatten();
        for entry in directories.values().rev().flatten() {
            let sealed = open(&entry.path).and_then(|it| self.set_attributes(&it, entry));
            sealed.map_err(with_path(&self.destination.join(&entry.path)))?;
        }

        let Some(entry) = top else { return move_top() };
        let top = open(&entry.path)?;
        self.set_attributes(&top, &Entry { mode: entry.mode | 0o700, ..entry.clone() })?;
        move_top()?;
        self.set_attributes(&top, &entry)
    }

    fn set_attributes(&self, file: &File, entry: &Entry) -> io::Result<()> {
        if self.keeps_owners {
            fchown(file, Some(entry.uid), Some(entry.gid))?;
        }
        let mode = match (&entry.kind, &self.purpose) {
            (Kind::Directory, Purpose::Download(_)) => {
                return file.set_permissions(Permissions::from_mode(entry.mode & 0o777 | 0o700));
            }
            (Kind::Directory, Purpose::Copy(_)) => entry.mode & DIRECTORY_MODE_MASK,
            _ => entry.mode & FILE_MODE_MASK,
        };
        file.set_permissions(Permissions::from_mode(mode))?;
        Ok(rustix::fs::futimens(file, &times(entry.modified))?)
    }
}

/// Returns the path of an entry in the hidden directory.
fn staged(path: &Path) -> PathBuf {
    join(Path::new(TOP), path)
}

fn times(time: Timespec) -> Timestamps {
    Timestamps { last_access: time, last_modification: time }
}

/// Returns the attributes of a directory that has the entries of two. See [`Overlap::Strictest`].
fn strictest(earlier: Entry, later: Entry) -> io::Result<Entry> {
    let is_public = |mode: u32| mode & PUBLIC_MODE == PUBLIC_MODE;
    if is_public(earlier.mode) {
        Ok(later)
    } else if is_public(later.mode) {
        Ok(earlier)
    } else if earlier.uid == later.uid {
        let granted = if earlier.gid == later.gid { earlier.mode } else { 0 };
        Ok(Entry { mode: later.mode & (granted | !NON_OWNER_MODE), ..later })
    } else {
        let message = format!(
            "it is private to the Unix account {} on one node and to {} on another, so its parts \
             cannot be merged",
            earlier.uid, later.uid
        );
        Err(io::Error::new(ErrorKind::PermissionDenied, message))
    }
}

/// Returns whether the target of a link that is `depth` directories below the root leaves the tree.
fn leads_out(target: &Path, mut depth: usize) -> bool {
    for component in target.components() {
        match component {
            Component::Normal(_) => depth += 1,
            Component::CurDir => {}
            Component::ParentDir if depth > 0 => depth -= 1,
            _ => return true,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merged_directory_is_as_private_as_its_parts() {
        for (parts, expected) in [
            ([(1, 1, 0o700), (2, 2, 0o755)], Some((1, 0o700))),
            ([(1, 1, 0o755), (2, 2, 0o700)], Some((2, 0o700))),
            ([(1, 1, 0o755), (2, 2, 0o775)], Some((2, 0o775))),
            ([(1, 1, 0o700), (1, 1, 0o770)], Some((1, 0o700))),
            ([(1, 1, 0o2770), (1, 1, 0o2770)], Some((1, 0o2770))),
            ([(1, 1, 0o770), (1, 2, 0o770)], Some((1, 0o700))),
            ([(1, 1, 0o700), (2, 1, 0o700)], None),
        ] {
            let [earlier, later] = parts.map(|(uid, gid, mode)| Entry {
                uid,
                gid,
                ..Entry::new(PathBuf::new(), Kind::Directory, mode)
            });
            let merged = strictest(earlier, later).ok().map(|it| (it.uid, it.mode));
            assert_eq!(merged, expected, "{parts:?}");
        }
    }
}
