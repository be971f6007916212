//! Reads local images: the output of `docker save` and `podman save`, and OCI layouts, as tar files
//! or directories. Only the layers are unpacked; other files are read in place.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use muster_blobs::Digest;
use serde::Deserialize;
use tar::EntryType;
use uuid::Uuid;

use crate::compression::{decompress, is_compressed};
use crate::error::Error;
use crate::manifest::{self, Descriptor, Manifest, ResolvedImage};
use crate::reference::Reference;
use crate::source::Source;

/// The annotations that hold an image's name in an OCI layout.
const NAME_ANNOTATIONS: [&str; 2] =
    ["io.containerd.image.name", "org.opencontainers.image.ref.name"];

/// An archive, or a folder with the same files.
pub(crate) struct Archive {
    path: PathBuf,
    files: Files,
    /// Dropped with the pull, which stops the threads that still read layers for it.
    pull_alive: Arc<()>,
}

enum Files {
    Folder,
    Packed { file: Arc<File>, spans: BTreeMap<PathBuf, Span> },
}

/// The location of a file in an archive.
enum Span {
    Bytes {
        start: u64,
        length: u64,
    },
    /// Older versions of Docker store a repeated layer once and link to it.
    Link(PathBuf),
}

/// A reader for a byte range of a file.
struct FileSlice {
    pull_alive: Weak<()>,
    file: Arc<File>,
    position: u64,
    end: u64,
}

/// The starting point for resolving an image in an archive.
pub(crate) enum ArchiveRoot {
    /// A manifest, or an index of several.
    Oci(Digest),
    /// Docker's own format.
    Docker(ResolvedImage),
}

/// An image in Docker's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerManifest {
    config: PathBuf,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<PathBuf>,
}

#[derive(Deserialize)]
struct DockerConfig {
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<Digest>,
}

impl Archive {
    /// Opens an archive. A compressed archive is first decompressed into an unlinked temporary file
    /// in `folder`. If the archive is already `opened`, its path is only used in messages.
    pub(crate) fn open(path: &Path, opened: Option<&File>, folder: &Path) -> Result<Self, Error> {
        if opened.is_none() && path.is_dir() {
            return Ok(Self {
                path: path.to_owned(),
                files: Files::Folder,
                pull_alive: Arc::default(),
            });
        }
        let file = opened.map_or_else(|| File::open(path), File::try_clone);
        let file = file.and_then(|file| decompressed(file, folder)).map_err(|error| match error
            .kind()
        {
            io::ErrorKind::NotFound => {
                let problem = "there is no such file on this machine".to_owned();
                Error::Archive { path: path.to_owned(), problem }
            }
            _ => Error::io("read", path)(error),
        })?;
        let spans = index_entries(&file).map_err(|error| Error::Archive {
            path: path.to_owned(),
            problem: format!("it is not a tar archive ({error})"),
        })?;
        let files = Files::Packed { file: Arc::new(file), spans };
        Ok(Self { path: path.to_owned(), files, pull_alive: Arc::default() })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn find_root(&self, source: &Source) -> Result<ArchiveRoot, Error> {
        let name = match source {
            Source::Archive { name: Some(name), .. } => Some(&**name),
            _ => None,
        };
        if let Some(index) = self.read_file("index.json".as_ref())? {
            let images = Manifest::read(&index, source)?.manifests.unwrap_or_default();
            let names = |image: &Descriptor| -> Vec<String> {
                let found = NAME_ANNOTATIONS
                    .iter()
                    .filter_map(|name| image.annotations.get(*name).cloned());
                found.collect()
            };
            // If no entry has a name, the entries are one image for several architectures.
            let has_names = images.iter().any(|image| !names(image).is_empty());
            return match (name, has_names) {
                (None, false) => Ok(ArchiveRoot::Oci(manifest::choose(images, source)?.digest)),
                _ => self.select(images, name, names).map(|image| ArchiveRoot::Oci(image.digest)),
            };
        }

        let Some(saved) = self.read_file("manifest.json".as_ref())? else {
            return Err(self.invalid("it has neither index.json nor manifest.json"));
        };

        let saved: Vec<DockerManifest> = self.parse(&saved)?;
        let saved =
            self.select(saved, name, |image| image.repo_tags.clone().unwrap_or_default())?;
        let file = self.read_file(&saved.config)?;
        let file = file.ok_or_else(|| self.invalid("its configuration is missing"))?;
        let digests = self.parse::<DockerConfig>(&file)?.rootfs.diff_ids;
        if digests.len() != saved.layers.len() {
            return Err(self.invalid("its configuration and its manifest list different layers"));
        }

        let layers = digests.into_iter().zip(&saved.layers).map(|(digest, archive_path)| {
            let size = self.size(archive_path).ok_or_else(|| self.invalid("a layer is missing"))?;
            let archive_path = Some(archive_path.clone());
            Ok(Descriptor {
                digest,
                size,
                platform: None,
                annotations: BTreeMap::new(),
                archive_path,
            })
        });

        Ok(ArchiveRoot::Docker(ResolvedImage {
            digest: Digest::of(&file),
            configuration: manifest::configuration(&file, source)?,
            layers: layers.collect::<Result<_, Error>>()?,
        }))
    }

    /// Returns a reader for a blob.
    pub(crate) fn blob(&self, blob: &Descriptor) -> Result<impl Read + Send + use<>, Error> {
        let path = blob.archive_path.clone().unwrap_or_else(|| blob_path(&blob.digest));
        let found = self.open_file(&path).map_err(Error::io("read", &self.path))?;
        found.ok_or_else(|| self.invalid(&format!("{} is missing", path.display())))
    }

    pub(crate) fn read_blob(&self, digest: &Digest) -> Result<Vec<u8>, Error> {
        let found = self.read_file(&blob_path(digest))?;
        found.ok_or_else(|| self.invalid(&format!("{digest} is missing")))
    }

    fn select<T>(
        &self,
        mut images: Vec<T>,
        name: Option<&str>,
        names: impl Fn(&T) -> Vec<String>,
    ) -> Result<T, Error> {
        let normalize =
            |name: &str| name.parse::<Reference>().map_or(name.to_owned(), |r| r.to_string());
        let is_selected = |image: &T| {
            name.is_none_or(|name| {
                names(image).iter().any(|candidate| normalize(candidate) == normalize(name))
            })
        };
        let mut found = images.iter().enumerate().filter(|(_, image)| is_selected(image));
        if let (Some((index, _)), None) = (found.next(), found.next()) {
            return Ok(images.swap_remove(index));
        }
        let available: Vec<String> = images.iter().flat_map(names).collect();
        Err(self.invalid(&match name {
            Some(name) => {
                format!("{name} must match exactly one of its images ({})", available.join(", "))
            }
            None => {
                format!("it has several images, so name one of them ({})", available.join(", "))
            }
        }))
    }

    fn parse<'a, T: Deserialize<'a>>(&self, text: &'a [u8]) -> Result<T, Error> {
        serde_json::from_slice(text).map_err(|error| self.invalid(&error.to_string()))
    }

    fn invalid(&self, problem: &str) -> Error {
        Error::Archive { path: self.path.clone(), problem: problem.to_owned() }
    }

    fn read_file(&self, name: &Path) -> Result<Option<Vec<u8>>, Error> {
        let mut bytes = Vec::new();
        let read = self.open_file(name).and_then(|part| match part {
            Some(mut part) => part.read_to_end(&mut bytes).map(|_| true),
            None => Ok(false),
        });
        let found = read.map_err(Error::io("read", &self.path))?;
        Ok(found.then_some(bytes))
    }

    fn size(&self, name: &Path) -> Option<u64> {
        let part = self.open_file(name).ok()??;
        Some(part.end - part.position)
    }

    fn open_file(&self, name: &Path) -> io::Result<Option<FileSlice>> {
        let pull_alive = Arc::downgrade(&self.pull_alive);
        match &self.files {
            Files::Folder => match File::open(self.path.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                file => {
                    let file = file?;
                    let end = file.metadata()?.len();
                    Ok(Some(FileSlice { pull_alive, file: Arc::new(file), position: 0, end }))
                }
            },
            Files::Packed { file, spans } => {
                let span = match spans.get(name) {
                    Some(Span::Link(target)) => spans.get(target),
                    span => span,
                };
                let Some(Span::Bytes { start, length }) = span else { return Ok(None) };
                let position = *start;
                let end = start + length;
                Ok(Some(FileSlice { pull_alive, file: Arc::clone(file), position, end }))
            }
        }
    }
}

/// Opens a file, decompressing it into an unlinked temporary file if it is compressed.
fn decompressed(file: File, folder: &Path) -> io::Result<File> {
    let mut start = [0; 4];
    let _ = file.read_at(&mut start, 0)?;
    if !is_compressed(start) {
        return Ok(file);
    }
    let temporary_path = folder.join(Uuid::new_v4().simple().to_string());
    let mut decompressed_file =
        OpenOptions::new().read(true).write(true).create_new(true).open(&temporary_path)?;
    fs::remove_file(&temporary_path)?;
    io::copy(&mut decompress(file)?, &mut decompressed_file)?;
    decompressed_file.rewind()?;
    Ok(decompressed_file)
}

/// Returns the location of every file in an archive.
fn index_entries(file: &File) -> io::Result<BTreeMap<PathBuf, Span>> {
    let mut spans = BTreeMap::new();
    let mut archive = tar::Archive::new(file);
    for entry in archive.entries_with_seek()? {
        let entry = entry?;
        // `./index.json` is `index.json`.
        let name: PathBuf = entry.path()?.components().collect();
        let name = name.strip_prefix(".").map(Path::to_owned).unwrap_or(name);
        let target = entry.link_name()?.unwrap_or_default();
        let span = match entry.header().entry_type() {
            EntryType::Regular => {
                Span::Bytes { start: entry.raw_file_position(), length: entry.size() }
            }
            EntryType::Symlink => Span::Link(resolve_link(&name, &target)),
            EntryType::Link => Span::Link(target.into_owned()),
            _ => continue,
        };
        spans.insert(name, span);
    }
    Ok(spans)
}

/// Resolves the target of a symbolic link relative to the link's directory.
fn resolve_link(link: &Path, target: &Path) -> PathBuf {
    let mut path = link.parent().unwrap_or(Path::new("")).to_owned();
    for part in target {
        if part == ".." {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path
}

/// Returns the path of a blob in an OCI layout.
fn blob_path(digest: &Digest) -> PathBuf {
    let digest = digest.to_string();
    let (algorithm, hash) = digest.split_once(':').unwrap_or_default();
    Path::new("blobs").join(algorithm).join(hash)
}

impl Read for FileSlice {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.pull_alive.strong_count() == 0 {
            return Ok(0);
        }
        let remaining = usize::try_from(self.end - self.position).unwrap_or(usize::MAX);
        let length = remaining.min(buffer.len());
        let length = self.file.read_at(&mut buffer[..length], self.position)?;
        self.position += length as u64;
        Ok(length)
    }
}
