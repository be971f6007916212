//! Unpacks the archive of a layer into a directory that overlayfs can mount directly.
//!
//! Every path is resolved with `openat2(2)` as if the directory were the root, so that no link or
//! `..` can escape it. Whiteouts are converted to the form that overlayfs expects: character
//! devices 0:0, and an extended attribute on opaque directories.

use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use tar::{Archive, Entry, EntryType};

use crate::compression::{BUFFER_BYTES, decompress};

/// The prefix of extended attributes in PAX headers.
const PAX_XATTR_PREFIX: &str = "SCHILY.xattr.";
const BLOCK_BYTES: u64 = 512;
const WHITEOUT_PREFIX: &[u8] = b".wh.";
const OPAQUE_WHITEOUT: &[u8] = b".wh..wh..opq";

#[derive(Debug)]
pub(crate) enum UnpackError {
    /// The archive cannot be read.
    Read(io::Error),
    /// The archive has an invalid entry.
    Invalid(String),
    /// Writing to the file system failed.
    Write(PathBuf, io::Error),
}

/// A summary of an unpacked layer.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Unpacked {
    /// The approximate size on disk in bytes.
    pub(crate) size: u64,
    /// Directories that contain entries of the archive but have no entry of their own.
    pub(crate) implied: BTreeSet<PathBuf>,
}

/// The destination of an archive entry.
struct Destination {
    folder: Rc<OwnedFd>,
    name: OsString,
    path: PathBuf,
}

struct Unpacker {
    root: OwnedFd,
    /// Whether entries keep their owners.
    is_root: bool,
    /// Whether the layer is the root directory of this process, which then has no `/proc`.
    is_confined: bool,
    unpacked: Unpacked,
    /// The most recently used directory, cached because consecutive entries usually share it.
    cached_folder: Option<(PathBuf, Rc<OwnedFd>)>,
    /// The modes and times of directories, which are applied after all entries are written.
    directories: Vec<(PathBuf, u32, i64)>,
    /// Devices that were skipped because only root can create them, and hard links to them.
    skipped: HashSet<PathBuf>,
    buffer: Vec<u8>,
}

/// Counts the bytes that are read, and notes the count at which the stream ends.
struct Measured<'a, R> {
    stream: R,
    position: u64,
    length: &'a Cell<Option<u64>>,
}

impl<R: Read> Read for Measured<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.stream.read(buffer)?;
        self.position += length as u64;
        if length == 0 && !buffer.is_empty() {
            self.length.set(Some(self.position));
        }
        Ok(length)
    }
}

/// Unpacks a layer, which may be compressed, into an empty folder.
pub(crate) fn unpack(layer: impl Read, folder: &Path) -> Result<Unpacked, UnpackError> {
    let stream = decompress(layer).map_err(UnpackError::Read)?;
    let is_confined = folder == Path::new("/");
    let root = open(folder).map_err(|error| UnpackError::Write(folder.to_owned(), error))?;
    let mut unpacker = Unpacker {
        root,
        is_root: is_confined || rustix::process::geteuid().is_root(),
        is_confined,
        unpacked: Unpacked { implied: BTreeSet::from([PathBuf::new()]), ..Unpacked::default() },
        cached_folder: None,
        directories: Vec::new(),
        skipped: HashSet::new(),
        buffer: vec![0; BUFFER_BYTES],
    };

    let length = Cell::new(None);
    let mut archive = Archive::new(Measured { stream, position: 0, length: &length });
    let mut last_padding = 0..0;
    for entry in archive.entries().map_err(UnpackError::Read)? {
        let entry = match entry {
            Ok(entry) => entry,
            // Some tools write no padding after the last file, and Go's tar accepts that.
            Err(_) if length.get().is_some_and(|length| last_padding.contains(&length)) => break,
            Err(error) => return Err(UnpackError::Read(error)),
        };
        let end = entry.raw_file_position().saturating_add(entry.size());
        last_padding = end..end.checked_next_multiple_of(BLOCK_BYTES).unwrap_or(end);
        unpacker.unpack_entry(entry)?;
    }

    unpacker.finish()
}

impl Unpacker {
    fn unpack_entry<R: Read>(&mut self, mut entry: Entry<'_, R>) -> Result<(), UnpackError> {
        let kind = entry.header().entry_type();
        if kind.is_pax_global_extensions() {
            return Ok(());
        }
        let path = relative_path(&entry.path_bytes())?;
        self.unpacked.size += 4096;
        let Some(name) = path.file_name().map(OsStr::to_owned) else {
            return self.unpack_root(&mut entry);
        };
        let folder = self.ensure_folder(path.parent().unwrap_or(Path::new("")))?;
        let destination = Destination { folder, name, path };
        let result = match destination.name.as_bytes() {
            OPAQUE_WHITEOUT => mark_opaque(&destination.folder, self.is_root),
            name if name.starts_with(b".wh..wh.") => Ok(()),
            name if name.starts_with(WHITEOUT_PREFIX) => {
                self.create_whiteout(&destination, &name[WHITEOUT_PREFIX.len()..])
            }
            _ => return self.create_entry(&mut entry, &destination, kind),
        };
        result.map_err(|error| destination.failed(error))
    }

    /// Applies the entry for the layer's root directory.
    fn unpack_root<R: Read>(&mut self, entry: &mut Entry<'_, R>) -> Result<(), UnpackError> {
        let folder = self.ensure_folder(Path::new(""))?;
        let destination = Destination { folder, name: ".".into(), path: PathBuf::new() };
        self.unpacked.implied.remove(&destination.path);
        self.apply_attributes(entry, &destination, EntryType::Directory)
    }

    fn create_entry<R: Read>(
        &mut self,
        entry: &mut Entry<'_, R>,
        destination: &Destination,
        kind: EntryType,
    ) -> Result<(), UnpackError> {
        let replaces =
            self.remove_existing(destination, kind).map_err(|error| destination.failed(error))?;
        let folder = &*destination.folder;
        let name = &*destination.name;

        let private = Mode::RUSR | Mode::WUSR | Mode::XUSR;
        let created: Result<(), Errno> = match kind {
            EntryType::Directory => {
                self.unpacked.implied.remove(&destination.path);
                match rustix::fs::mkdirat(folder, name, private) {
                    Err(Errno::EXIST) => Ok(()),
                    created => created,
                }
            }
            EntryType::Symlink => {
                let target = entry.link_name_bytes().unwrap_or_default();
                rustix::fs::symlinkat(&*target, folder, name)
            }
            EntryType::Link => return self.create_hard_link(entry, destination),
            EntryType::Fifo | EntryType::Char | EntryType::Block => {
                let created = self.create_special_file(entry, destination, kind)?;
                if created == Err(Errno::PERM) {
                    self.skipped.insert(destination.path.clone());
                    return Ok(());
                }
                created
            }
            // Like tar(5), treat unknown entry types as regular files.
            _ => return self.create_file(entry, destination),
        };
        created.map_err(|error| destination.failed(error.into()))?;

        if replaces {
            let created =
                open_at(folder, name).and_then(|created| mark_opaque(&created, self.is_root));
            created.map_err(|error| destination.failed(error))?;
        }

        self.apply_attributes(entry, destination, kind)
    }

    /// Removes whatever an earlier entry created at this path. Returns whether a new directory
    /// replaces a whiteout, in which case it must be made opaque.
    fn remove_existing(&mut self, destination: &Destination, kind: EntryType) -> io::Result<bool> {
        let found =
            rustix::fs::statat(&*destination.folder, &*destination.name, AtFlags::SYMLINK_NOFOLLOW);
        let found = match found {
            Ok(found) => found,
            Err(Errno::NOENT) => return Ok(false),
            Err(error) => return Err(error.into()),
        };
        let is_directory = FileType::from_raw_mode(found.st_mode) == FileType::Directory;
        if is_directory && kind.is_dir() {
            return Ok(false);
        }
        // The cached directory may have been reached through the entry that is being removed.
        self.cached_folder = None;
        if is_directory {
            muster_disk::remove_tree(&self.path_of(destination))?;
            self.unpacked.implied.retain(|path| !path.starts_with(&destination.path));
            self.directories.retain(|(path, ..)| !path.starts_with(&destination.path));
        } else {
            rustix::fs::unlinkat(&*destination.folder, &*destination.name, AtFlags::empty())?
        }
        Ok(is_whiteout(&found) && kind.is_dir())
    }

    fn create_whiteout(&mut self, destination: &Destination, name: &[u8]) -> io::Result<()> {
        if matches!(name, b"" | b"." | b"..") {
            return Err(ErrorKind::InvalidInput.into());
        }
        let folder = &*destination.folder;
        let name = OsStr::from_bytes(name);
        match rustix::fs::mknodat(folder, name, FileType::CharacterDevice, Mode::empty(), 0) {
            // A whiteout hides only the lower layers, not this layer's own entry.
            Err(Errno::EXIST) => match open_at(folder, name) {
                Ok(directory) => mark_opaque(&directory, self.is_root),
                Err(_) => Ok(()),
            },
            created => Ok(created?),
        }
    }

    fn create_special_file<R: Read>(
        &mut self,
        entry: &Entry<'_, R>,
        destination: &Destination,
        kind: EntryType,
    ) -> Result<Result<(), Errno>, UnpackError> {
        let header = entry.header();
        let device = || {
            let major = header.device_major()?;
            let minor = header.device_minor()?;
            Ok(rustix::fs::makedev(major.unwrap_or_default(), minor.unwrap_or_default()))
        };
        let (file_type, device) = match kind {
            EntryType::Fifo => (FileType::Fifo, 0),
            EntryType::Char => (FileType::CharacterDevice, device().map_err(UnpackError::Read)?),
            _ => (FileType::BlockDevice, device().map_err(UnpackError::Read)?),
        };
        let mode = Mode::RUSR | Mode::WUSR;
        Ok(rustix::fs::mknodat(&*destination.folder, &*destination.name, file_type, mode, device))
    }

    fn create_hard_link<R: Read>(
        &mut self,
        entry: &Entry<'_, R>,
        destination: &Destination,
    ) -> Result<(), UnpackError> {
        let target = relative_path(&entry.link_name_bytes().unwrap_or_default())?;
        if self.skipped.contains(&target) {
            self.skipped.insert(destination.path.clone());
            return Ok(());
        }

        let missing = || {
            let path = destination.path.display();
            let target = target.display();
            UnpackError::Invalid(format!(
                "{path} is a link to {target}, which is not in the same layer"
            ))
        };

        let name = target.file_name().ok_or_else(missing)?;
        let folder = target.parent().unwrap_or(Path::new(""));
        let folder = self.open_in_root(folder).map_err(|_| missing())?;
        match rustix::fs::linkat(
            &folder,
            name,
            &*destination.folder,
            &*destination.name,
            AtFlags::empty(),
        ) {
            Err(Errno::NOENT) => Err(missing()),
            linked => linked.map_err(|error| destination.failed(error.into())),
        }
    }

    fn create_file<R: Read>(
        &mut self,
        entry: &mut Entry<'_, R>,
        destination: &Destination,
    ) -> Result<(), UnpackError> {
        let failed = |error| destination.failed(error);
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR;
        let file = rustix::fs::openat(&*destination.folder, &*destination.name, flags, mode);
        let mut file = File::from(file.map_err(|error| failed(error.into()))?);
        loop {
            let length = match entry.read(&mut self.buffer) {
                Ok(0) => break,
                Ok(length) => length,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(UnpackError::Read(error)),
            };
            file.write_all(&self.buffer[..length]).map_err(failed)?;
            self.unpacked.size += length as u64;
        }
        drop(file);
        self.apply_attributes(entry, destination, EntryType::Regular)
    }

    /// Applies the owner, mode, times and extended attributes. Symbolic links get only an owner.
    fn apply_attributes<R: Read>(
        &mut self,
        entry: &mut Entry<'_, R>,
        destination: &Destination,
        kind: EntryType,
    ) -> Result<(), UnpackError> {
        let header = entry.header();
        let fields = header.as_old();
        let owner = (or_zero(header.uid(), &fields.uid)?, or_zero(header.gid(), &fields.gid)?);
        let mode = or_zero(header.mode(), &fields.mode)? & 0o7777;
        let seconds = i64::try_from(header.mtime().unwrap_or_default()).unwrap_or_default();

        if self.is_root {
            let user = owner.0.try_into().ok();
            let group = owner.1.try_into().ok();
            let user = user.map(Uid::from_raw);
            let group = group.map(Gid::from_raw);
            let owned = rustix::fs::chownat(
                &*destination.folder,
                &*destination.name,
                user,
                group,
                AtFlags::SYMLINK_NOFOLLOW,
            );
            ignore_unsupported(owned).map_err(|error| destination.failed(error))?;
        }

        if kind.is_symlink() {
            return Ok(());
        }

        let extensions = entry.pax_extensions().map_err(UnpackError::Read)?;
        for extension in extensions.into_iter().flatten().flatten() {
            let Some(name) =
                extension.key().ok().and_then(|key| key.strip_prefix(PAX_XATTR_PREFIX))
            else {
                continue;
            };
            // An image must not set the attributes that control overlayfs.
            if name.starts_with("trusted.") || name.starts_with("user.overlay.") {
                continue;
            }
            let value = extension.value_bytes();
            let set =
                rustix::fs::lsetxattr(self.path_of(destination), name, value, XattrFlags::empty());
            ignore_unsupported(set).map_err(|error| destination.failed(error))?;
        }

        // A directory must stay writable until all its entries are unpacked.
        if kind.is_dir() {
            self.directories.push((destination.path.clone(), mode, seconds));
            return Ok(());
        }

        let mode = Mode::from_raw_mode(mode);
        let set =
            rustix::fs::chmodat(&*destination.folder, &*destination.name, mode, AtFlags::empty());
        set.map_err(|error| destination.failed(error.into()))?;

        let times = times(seconds);
        let set = rustix::fs::utimensat(
            &*destination.folder,
            &*destination.name,
            &times,
            AtFlags::SYMLINK_NOFOLLOW,
        );

        set.map_err(|error| destination.failed(error.into()))
    }

    fn finish(mut self) -> Result<Unpacked, UnpackError> {
        self.cached_folder = None;
        // Handle the innermost directories first, because a parent's mode may deny further access.
        self.directories.sort_by(|left, right| right.0.cmp(&left.0));
        for (path, mode, seconds) in std::mem::take(&mut self.directories) {
            let set = self.open_in_root(&path).and_then(|directory| {
                rustix::fs::futimens(&directory, &times(seconds))?;
                Ok(rustix::fs::fchmod(&directory, Mode::from_raw_mode(mode))?)
            });
            set.map_err(|error| UnpackError::Write(path, error))?;
        }
        // JSON cannot hold paths that are not UTF-8, and real images have none.
        self.unpacked.implied.retain(|path| path.to_str().is_some());
        Ok(self.unpacked)
    }

    /// Opens the directory at a path, creating it and its ancestors if necessary.
    fn ensure_folder(&mut self, path: &Path) -> Result<Rc<OwnedFd>, UnpackError> {
        if let Some((cached_folder, folder)) = &self.cached_folder
            && cached_folder == path
        {
            return Ok(Rc::clone(folder));
        }
        let folder = match self.open_in_root(path) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                self.create_implied_folder(path)?
            }
            found => found.map_err(|error| UnpackError::Write(path.to_owned(), error))?,
        };
        let folder = Rc::new(folder);
        self.cached_folder = Some((path.to_owned(), Rc::clone(&folder)));
        Ok(folder)
    }

    fn create_implied_folder(&mut self, path: &Path) -> Result<OwnedFd, UnpackError> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(UnpackError::Write(path.to_owned(), ErrorKind::NotFound.into()));
        };
        let destination = Destination {
            folder: self.ensure_folder(parent)?,
            name: name.into(),
            path: path.into(),
        };
        let folder = &*destination.folder;
        let failed = |error| destination.failed(error);
        let found = rustix::fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).ok();
        if found.is_some_and(|found| !is_whiteout(&found)) {
            let problem = format!("{} has files in it, but is not a directory", path.display());
            return Err(UnpackError::Invalid(problem));
        }
        let replaces = self.remove_existing(&destination, EntryType::Directory).map_err(failed)?;
        let mode = Mode::from_raw_mode(0o755);
        rustix::fs::mkdirat(folder, name, mode).map_err(|error| failed(error.into()))?;
        let created = open_at(folder, name).map_err(failed)?;
        // Set the mode explicitly, because the umask applies to `mkdirat`.
        rustix::fs::fchmod(&created, mode).map_err(|error| failed(error.into()))?;
        if replaces {
            mark_opaque(&created, self.is_root).map_err(failed)?;
        }
        self.unpacked.implied.insert(path.to_owned());
        self.unpacked.size += 4096;
        Ok(created)
    }

    /// Returns a path for system calls that take no descriptor. Such calls must not follow a link
    /// in the last component.
    fn path_of(&self, destination: &Destination) -> PathBuf {
        if self.is_confined {
            return Path::new("/").join(&destination.path);
        }
        let descriptor = destination.folder.as_raw_fd().to_string();
        Path::new("/proc/self/fd").join(descriptor).join(&destination.name)
    }

    /// Opens a directory, resolving the path with the layer's directory as the root.
    fn open_in_root(&self, path: &Path) -> io::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        Ok(rustix::fs::openat2(&self.root, path, flags, Mode::empty(), resolve)?)
    }
}

impl Destination {
    fn failed(&self, error: io::Error) -> UnpackError {
        UnpackError::Write(self.path.clone(), error)
    }
}

/// Reads a blank numeric field of a header as zero, as Go's tar does.
fn or_zero<T: Default>(parsed: io::Result<T>, field: &[u8]) -> Result<T, UnpackError> {
    match parsed {
        Err(_) if field.iter().all(|byte| matches!(byte, 0 | b' ')) => Ok(T::default()),
        parsed => parsed.map_err(UnpackError::Read),
    }
}

fn open(path: impl AsRef<Path>) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path.as_ref(), flags, Mode::empty())?)
}

fn open_at(folder: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(folder, name, flags, Mode::empty())?)
}

/// Returns an entry's path relative to the layer's directory, rejecting `..`.
fn relative_path(name: &[u8]) -> Result<PathBuf, UnpackError> {
    let path = Path::new(OsStr::from_bytes(name));
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(UnpackError::Invalid(format!(
            "its path {} leads out of the image",
            path.display()
        )));
    }
    Ok(path.components().filter(|part| matches!(part, Component::Normal(_))).collect())
}

/// Marks a directory as opaque, so that it hides the lower layers. Mounts in a user namespace read
/// the `user.` attribute. Other mounts read the `trusted.` attribute, which only root can set.
fn mark_opaque(directory: &OwnedFd, is_root: bool) -> io::Result<()> {
    let set = |name| rustix::fs::fsetxattr(directory, name, b"y", XattrFlags::empty());
    let user = set("user.overlay.opaque");
    if is_root && set("trusted.overlay.opaque").is_ok() {
        return Ok(());
    }
    Ok(user?)
}

pub(crate) fn is_whiteout(found: &rustix::fs::Stat) -> bool {
    FileType::from_raw_mode(found.st_mode) == FileType::CharacterDevice && found.st_rdev == 0
}

/// Ignores errors for operations that the kernel or file system does not permit or support.
fn ignore_unsupported(done: Result<(), Errno>) -> io::Result<()> {
    match done {
        Err(Errno::PERM | Errno::INVAL | Errno::OPNOTSUPP) => Ok(()),
        done => Ok(done?),
    }
}

fn times(seconds: i64) -> Timestamps {
    let time = Timespec { tv_sec: seconds, tv_nsec: 0 };
    Timestamps { last_access: time, last_modification: time }
}
