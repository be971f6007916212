//! Unpacks zip and tar archives, and the trees of other nodes.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::path::{Component, Path, PathBuf};

use flate2::bufread::MultiGzDecoder;
use muster_folders::tree::{self, Kind};
use tar::EntryType;

use super::folder::Folder;
use super::{Error, MAX_FILES};

/// An archive may unpack to this size, or to [`MAX_RATIO`] times its own if that is more.
const ALWAYS_ALLOWED_BYTES: u64 = 1 << 30;
const MAX_RATIO: u64 = 100;
/// Limit for the headers before an entry's data, which the tar library holds in memory.
const MAX_HEADER_BYTES: u64 = 1 << 20;

/// Whether a file's name is that of an archive. The content cannot tell: a `.pt` is a zip file,
/// too.
pub(crate) fn is_archive(path: &Path) -> bool {
    let name = path.to_string_lossy().to_lowercase();
    [".zip", ".tar", ".tgz", ".tar.gz"].iter().any(|ending| name.ends_with(ending))
}

pub(super) fn unpack(path: &Path, folder: &Folder) -> Result<(), Error> {
    let file = File::open(path).map_err(|source| Error::File { path: path.into(), source })?;
    unpack_file(file, folder)
}

pub(super) fn unpack_file(file: File, folder: &Folder) -> Result<(), Error> {
    let limit = file.metadata()?.len().saturating_mul(MAX_RATIO).max(ALWAYS_ALLOWED_BYTES);
    let mut reader = BufReader::new(file);
    let start = reader.fill_buf()?;
    let is_zip = start.starts_with(b"PK");
    let is_gzip = start.starts_with(&[0x1f, 0x8b]);
    if is_zip {
        unpack_zip(reader, folder, limit)
    } else if is_gzip {
        unpack_tar(MultiGzDecoder::new(reader), folder, limit)
    } else {
        unpack_tar(reader, folder, limit)
    }
}

fn unpack_zip(reader: BufReader<File>, folder: &Folder, limit: u64) -> Result<(), Error> {
    let mut archive = zip::ZipArchive::new(reader)?;
    if archive.len() > MAX_FILES {
        return Err(Error::TooManyFiles);
    }
    let mut total = 0_u64;
    for index in 0..archive.len() {
        total = total.saturating_add(archive.by_index_raw(index)?.size());
    }
    if total > limit {
        return Err(Error::Expands(limit));
    }
    for index in 0..archive.len() {
        let entry = archive.by_index(index)?;
        let name = PathBuf::from(entry.name()?.replace('\\', "/"));
        let size = entry.size();
        if entry.is_symlink() {
            return Err(Error::SpecialFile(name));
        } else if entry.is_dir() {
            fs::create_dir_all(folder.add(&name)?)?;
        } else if folder.copy(&name, entry.take(size + 1))? > size {
            return Err(Error::Expands(size));
        }
    }
    Ok(())
}

/// A reader that ends after a number of bytes, which the caller raises as it accepts entries.
struct Rationed<'a, R> {
    inner: R,
    remaining: &'a std::cell::Cell<u64>,
}

impl<R: Read> Read for Rationed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.remaining.get() == 0 {
            return Err(std::io::Error::other("the header of an entry is too large"));
        }
        let length = self.inner.by_ref().take(self.remaining.get()).read(buffer)?;
        self.remaining.set(self.remaining.get() - length as u64);
        Ok(length)
    }
}

/// Unpacks at most `limit` bytes. Links to files of the archive become hard links.
fn unpack_tar(stream: impl Read, folder: &Folder, limit: u64) -> Result<(), Error> {
    let remaining = std::cell::Cell::new(MAX_HEADER_BYTES);
    let mut archive = tar::Archive::new(Rationed { inner: stream, remaining: &remaining });
    let mut total = 0_u64;
    let mut links = Vec::new();
    for entry in archive.entries()? {
        let entry = entry?;
        let name = entry.path()?.into_owned();
        let size = entry.size();
        total = total.saturating_add(size).saturating_add(512);
        if total > limit {
            return Err(Error::Expands(limit));
        }

        remaining.set(size.saturating_add(MAX_HEADER_BYTES));
        let kind = entry.header().entry_type();
        match kind {
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                if folder.copy(&name, entry)? != size {
                    return Err(Error::Changed(name.display().to_string()));
                }
                remaining.set(MAX_HEADER_BYTES);
            }
            EntryType::Directory => fs::create_dir_all(folder.add(&name)?)?,
            EntryType::Link | EntryType::Symlink => {
                let base = if kind == EntryType::Symlink { name.parent() } else { None };
                let target = entry.link_name()?.unwrap_or_default();
                links.push((base.unwrap_or(Path::new("")).join(target), name));
            }
            EntryType::XGlobalHeader => {}
            _ => return Err(Error::SpecialFile(name)),
        }
    }
    link_files(links, folder)
}

/// Unpacks a tree. Links to its files become hard links.
pub(super) fn unpack_tree(input: &mut dyn BufRead, folder: &Folder) -> Result<(), Error> {
    let mut links = Vec::new();
    tree::read(input, |tree::Entry { path, kind, .. }, content| {
        match kind {
            Kind::Directory => fs::create_dir_all(folder.add(path)?)?,
            Kind::File { .. } => folder.copy(path, content).map(drop)?,
            Kind::Link(target) => links.push((path.with_file_name(target), path.clone())),
        }
        Ok::<(), Error>(())
    })?;
    link_files(links, folder)
}

/// Creates hard links, given the path of each target and the name of its link.
fn link_files(links: Vec<(PathBuf, PathBuf)>, folder: &Folder) -> Result<(), Error> {
    for (target, name) in links {
        let target = normalize(&target).ok_or_else(|| Error::Escapes(name.clone()))?;
        let linked = fs::hard_link(folder.path(&target)?, folder.add(&name)?);
        linked.map_err(|_| Error::SpecialFile(name))?;
    }
    Ok(())
}

/// Resolves `..` in a relative path. Returns `None` if the path leaves its root.
fn normalize(path: &Path) -> Option<PathBuf> {
    let mut normal = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => normal.push(name),
            Component::CurDir => {}
            Component::ParentDir => normal.pop().then_some(())?,
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(normal)
}

#[cfg(test)]
mod tests {
    use std::io::{Seek as _, Write as _};

    use super::*;
    use crate::task::Destination;

    /// Builds one entry without the checks of the library's builder.
    fn entry(kind: EntryType, name: &str, link: &str, size: u64, data: &[u8]) -> Vec<u8> {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_cksum();
        let mut bytes = [header.as_bytes().as_slice(), data].concat();
        bytes.resize(bytes.len().next_multiple_of(512), 0);
        bytes
    }

    fn unpack_bytes(bytes: &[u8]) -> (tempfile::TempDir, Result<(), Error>) {
        let root = tempfile::tempdir().unwrap();
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        file.rewind().unwrap();
        let folder = Folder::new(Destination { folder: root.path().join("m"), max_bytes: 1000 });
        (root, unpack_file(file, &folder))
    }

    #[test]
    fn links_inside_an_archive_become_files() {
        let link = entry(EntryType::Symlink, "./a/link", "../blob", 0, b"");
        let (root, result) =
            unpack_bytes(&[link, entry(EntryType::Regular, "blob", "", 2, b"hi")].concat());
        result.unwrap();
        let path = root.path().join("m/a/link");
        assert!(!path.is_symlink());
        assert_eq!(fs::read(path).unwrap(), b"hi");
    }

    #[test]
    fn hostile_archives_are_refused() {
        let mut zip = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
        zip.start_file("../outside", zip::write::SimpleFileOptions::default()).unwrap();
        for (bytes, problem) in [
            (zip.finish().unwrap().into_inner(), "leads out"),
            (entry(EntryType::Regular, "../outside", "", 1, b"x"), "leads out"),
            (entry(EntryType::Symlink, "up", "..", 0, b""), "leads out"),
            (entry(EntryType::Link, "hard", "../outside", 0, b""), "leads out"),
            (entry(EntryType::Fifo, "pipe", "", 0, b""), "neither a file"),
            (entry(EntryType::Regular, "huge", "", 1 << 42, b""), "out of proportion"),
            (entry(EntryType::Regular, "large", "", 2000, &[0; 2000]), "free on the node"),
            (entry(EntryType::GNULongName, "long", "", 1 << 40, &vec![1; 2 << 20]), "too large"),
        ] {
            let (root, result) = unpack_bytes(&bytes);
            let message = result.unwrap_err().to_string();
            assert!(message.contains(problem), "{message}");
            assert!(!root.path().join("outside").exists());
        }
    }
}
