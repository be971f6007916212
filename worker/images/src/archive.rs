//! Images on this machine: what `docker save` and `podman save` write, and OCI layouts, packed or as folders. Nothing is
//! unpacked but the layers themselves.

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

use crate::compression::{is_compressed, plain};
use crate::error::Error;
use crate::manifest::{self, Content, Descriptor, Manifest};
use crate::reference::Reference;
use crate::source::Source;

/// How annotations of an OCI layout name an image.
const NAMES: [&str; 2] = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];

/// An archive, or a folder with the same files.
pub(crate) struct Archive {
    path: PathBuf,
    files: Files,
    /// Goes with the pull: threads that read a layer for it then stop.
    wanted: Arc<()>,
}

enum Files {
    Folder,
    Packed { file: Arc<File>, places: BTreeMap<PathBuf, Span> },
}

/// Where a file lies in an archive.
enum Span {
    Bytes {
        start: u64,
        length: u64,
    },
    /// Older Dockers keep a layer once and link to it.
    Link(PathBuf),
}

/// A part of a file.
struct Part {
    wanted: Weak<()>,
    file: Arc<File>,
    position: u64,
    end: u64,
}

/// What an archive begins with.
pub(crate) enum Beginning {
    /// A manifest, or an index of several.
    Oci(Digest),
    /// Docker's own format.
    Docker(Content),
}

/// An image in Docker's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: PathBuf,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<PathBuf>,
}

#[derive(Deserialize)]
struct Roots {
    rootfs: Root,
}

#[derive(Deserialize)]
struct Root {
    diff_ids: Vec<Digest>,
}

impl Archive {
    /// Opens an archive. A compressed one is first written out below a folder, under no name.
    pub(crate) fn open(path: &Path, folder: &Path) -> Result<Self, Error> {
        if path.is_dir() {
            return Ok(Self {
                path: path.to_owned(),
                files: Files::Folder,
                wanted: Arc::default(),
            });
        }
        let file = plain_file(path, folder).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                let problem = "there is no such file on this machine".to_owned();
                Error::Archive { path: path.to_owned(), problem }
            }
            _ => Error::io("read", path)(error),
        })?;
        let places = places(&file).map_err(|error| Error::Archive {
            path: path.to_owned(),
            problem: format!("it is no archive ({error})"),
        })?;
        let files = Files::Packed { file: Arc::new(file), places };
        Ok(Self { path: path.to_owned(), files, wanted: Arc::default() })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn begin(&self, source: &Source) -> Result<Beginning, Error> {
        let name = match source {
            Source::Archive { name: Some(name), .. } => Some(&**name),
            _ => None,
        };
        if let Some(index) = self.whole("index.json".as_ref())? {
            let images = Manifest::read(&index, source)?.manifests.unwrap_or_default();
            let names = |image: &Descriptor| -> Vec<String> {
                let found = NAMES.iter().filter_map(|name| image.annotations.get(*name).cloned());
                found.collect()
            };
            // Images without a name are those of one index for several architectures.
            let several = images.iter().any(|image| !names(image).is_empty());
            return match (name, several) {
                (None, false) => Ok(Beginning::Oci(manifest::choose(images, source)?.digest)),
                _ => self.select(images, name, names).map(|image| Beginning::Oci(image.digest)),
            };
        }
        let Some(saved) = self.whole("manifest.json".as_ref())? else {
            return Err(self.wrong("it has neither index.json nor manifest.json"));
        };
        let saved: Vec<Saved> = self.parse(&saved)?;
        let saved =
            self.select(saved, name, |image| image.repo_tags.clone().unwrap_or_default())?;
        let file = self.whole(&saved.config)?;
        let file = file.ok_or_else(|| self.wrong("its configuration is missing"))?;
        let digests = self.parse::<Roots>(&file)?.rootfs.diff_ids;
        if digests.len() != saved.layers.len() {
            return Err(self.wrong("its configuration has other layers than its manifest"));
        }
        let layers = digests.into_iter().zip(&saved.layers).map(|(digest, place)| {
            let size = self.size(place).ok_or_else(|| self.wrong("a layer is missing"))?;
            let place = Some(place.clone());
            Ok(Descriptor { digest, size, platform: None, annotations: BTreeMap::new(), place })
        });
        Ok(Beginning::Docker(Content {
            digest: Digest::of(&file),
            configuration: manifest::configuration(&file, source)?,
            layers: layers.collect::<Result<_, Error>>()?,
        }))
    }

    /// The bytes of a blob.
    pub(crate) fn blob(&self, blob: &Descriptor) -> Result<impl Read + Send + use<>, Error> {
        let place = blob.place.clone().unwrap_or_else(|| place(&blob.digest));
        let found = self.open_file(&place).map_err(Error::io("read", &self.path))?;
        found.ok_or_else(|| self.wrong(&format!("{} is missing", place.display())))
    }

    pub(crate) fn small(&self, digest: &Digest) -> Result<Vec<u8>, Error> {
        let found = self.whole(&place(digest))?;
        found.ok_or_else(|| self.wrong(&format!("{digest} is missing")))
    }

    fn select<T>(
        &self,
        mut images: Vec<T>,
        name: Option<&str>,
        names: impl Fn(&T) -> Vec<String>,
    ) -> Result<T, Error> {
        let full =
            |name: &str| name.parse::<Reference>().map_or(name.to_owned(), |r| r.to_string());
        let wanted = |image: &T| {
            name.is_none_or(|name| names(image).iter().any(|have| full(have) == full(name)))
        };
        let mut found = images.iter().enumerate().filter(|(_, image)| wanted(image));
        if let (Some((place, _)), None) = (found.next(), found.next()) {
            return Ok(images.swap_remove(place));
        }
        let all: Vec<String> = images.iter().flat_map(names).collect();
        Err(self.wrong(&match name {
            Some(name) => format!("it does not have {name} once, but {}", all.join(", ")),
            None => format!("it has several, name one of them ({})", all.join(", ")),
        }))
    }

    fn parse<'a, T: Deserialize<'a>>(&self, text: &'a [u8]) -> Result<T, Error> {
        serde_json::from_slice(text).map_err(|error| self.wrong(&error.to_string()))
    }

    fn wrong(&self, problem: &str) -> Error {
        Error::Archive { path: self.path.clone(), problem: problem.to_owned() }
    }

    fn whole(&self, name: &Path) -> Result<Option<Vec<u8>>, Error> {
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

    fn open_file(&self, name: &Path) -> io::Result<Option<Part>> {
        let wanted = Arc::downgrade(&self.wanted);
        match &self.files {
            Files::Folder => match File::open(self.path.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                file => {
                    let file = file?;
                    let end = file.metadata()?.len();
                    Ok(Some(Part { wanted, file: Arc::new(file), position: 0, end }))
                }
            },
            Files::Packed { file, places } => {
                let place = match places.get(name) {
                    Some(Span::Link(target)) => places.get(target),
                    place => place,
                };
                let Some(Span::Bytes { start, length }) = place else { return Ok(None) };
                let (position, end) = (*start, start + length);
                Ok(Some(Part { wanted, file: Arc::clone(file), position, end }))
            }
        }
    }
}

/// An archive, written out without its compression if it has one.
fn plain_file(path: &Path, folder: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    let mut start = [0; 4];
    let _ = file.read_at(&mut start, 0)?;
    if !is_compressed(start) {
        return Ok(file);
    }
    let written = folder.join(Uuid::new_v4().simple().to_string());
    let mut new = OpenOptions::new().read(true).write(true).create_new(true).open(&written)?;
    fs::remove_file(&written)?;
    io::copy(&mut plain(file)?, &mut new)?;
    new.rewind()?;
    Ok(new)
}

/// Where everything lies in an archive.
fn places(file: &File) -> io::Result<BTreeMap<PathBuf, Span>> {
    let mut places = BTreeMap::new();
    let mut archive = tar::Archive::new(file);
    for entry in archive.entries_with_seek()? {
        let entry = entry?;
        // `./index.json` is `index.json`.
        let name: PathBuf = entry.path()?.components().collect();
        let name = name.strip_prefix(".").map(Path::to_owned).unwrap_or(name);
        let target = entry.link_name()?.unwrap_or_default();
        let place = match entry.header().entry_type() {
            EntryType::Regular => {
                Span::Bytes { start: entry.raw_file_position(), length: entry.size() }
            }
            EntryType::Symlink => Span::Link(beside(&name, &target)),
            EntryType::Link => Span::Link(target.into_owned()),
            _ => continue,
        };
        places.insert(name, place);
    }
    Ok(places)
}

/// What a link leads to.
fn beside(link: &Path, target: &Path) -> PathBuf {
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

/// Where an OCI layout has a blob.
fn place(digest: &Digest) -> PathBuf {
    let digest = digest.to_string();
    let (algorithm, hash) = digest.split_once(':').unwrap_or_default();
    Path::new("blobs").join(algorithm).join(hash)
}

impl Read for Part {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.wanted.strong_count() == 0 {
            return Ok(0);
        }
        let left = usize::try_from(self.end - self.position).unwrap_or(usize::MAX);
        let length = left.min(buffer.len());
        let length = self.file.read_at(&mut buffer[..length], self.position)?;
        self.position += length as u64;
        Ok(length)
    }
}
