//! Identifies the content of a model's files.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_blobs::{Digest, Hasher};
use serde::{Deserialize, Serialize};

/// Limit for the files of a model.
pub(crate) const MAX_FILES: usize = 100_000;
const BUFFER_BYTES: usize = 1 << 18;
/// A file system may give the same time to two writes that are this close.
const CLOCK_RESOLUTION: Duration = Duration::from_secs(2);

/// What a model's files hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    /// The digest of what `sha256sum` prints for the files, in the order of their names.
    pub(crate) digest: Digest,
    pub(crate) bytes: u64,
}

/// The files that make up a model, sorted by name.
pub(crate) struct Files(Vec<ModelFile>);

struct ModelFile {
    name: PathBuf,
    path: PathBuf,
    metadata: Metadata,
}

impl Files {
    /// Lists a file, or the files below a folder, following links. It leaves out what a server
    /// cannot open, and what tools and servers write beside a model.
    pub(crate) fn list(model: &Path) -> io::Result<Self> {
        let metadata = fs::metadata(model)?;
        if metadata.is_file() {
            let name = model.file_name().unwrap_or_default().into();
            return Ok(Self(vec![ModelFile { name, path: model.to_owned(), metadata }]));
        }

        let mut files = Vec::new();
        let mut folders = vec![PathBuf::new()];
        let mut folder_count = 0;
        while let Some(folder) = folders.pop() {
            let entries = match fs::read_dir(model.join(&folder)) {
                Err(error) if folder_count > 0 && is_closed(&error) => continue,
                entries => entries?,
            };
            for entry in entries {
                let entry = entry?;
                let name = entry.file_name();
                if name.as_bytes().starts_with(b".") || name == "__pycache__" {
                    continue;
                }

                let path = entry.path();
                let name = folder.join(name);
                match fs::metadata(&path) {
                    Ok(metadata) if metadata.is_dir() => {
                        folders.push(name);
                        folder_count += 1;
                    }
                    Ok(metadata) if metadata.is_file() => {
                        files.push(ModelFile { name, path, metadata });
                    }
                    // A link may lead nowhere, or in a circle.
                    Err(error) if !path.is_symlink() && !is_closed(&error) => return Err(error),
                    _ => {}
                }
                if files.len().max(folder_count) > MAX_FILES {
                    return Err(io::Error::other(format!("it has more than {MAX_FILES} files")));
                }
            }
        }

        files.sort_by(|a, b| a.name.as_os_str().cmp(b.name.as_os_str()));
        Ok(Self(files))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.iter().map(|file| file.metadata.len()).sum()
    }

    /// Changes when a file is added, removed or written, and needs no file to be read.
    pub(crate) fn stamp(&self) -> Digest {
        let mut hasher = Hasher::default();
        for ModelFile { name, metadata, .. } in &self.0 {
            let times =
                [metadata.mtime(), metadata.mtime_nsec(), metadata.ctime(), metadata.ctime_nsec()];
            hasher.update(name.as_os_str().as_bytes());
            hasher
                .update(format!("\0{} {} {times:?}\n", metadata.ino(), metadata.len()).as_bytes());
        }
        hasher.finish()
    }

    /// Whether every later write is certain to change the stamp.
    pub(crate) fn are_settled(&self) -> bool {
        let newest = self.0.iter().map(|file| file.metadata.ctime()).max().unwrap_or(0);
        let changed = UNIX_EPOCH + Duration::from_secs(newest.try_into().unwrap_or(0));
        SystemTime::now().duration_since(changed).is_ok_and(|age| age > CLOCK_RESOLUTION)
    }

    /// Reads all files. `progress` gets the number of bytes so far.
    pub(crate) fn read(&self, progress: impl Fn(u64)) -> io::Result<Content> {
        let mut listing = Hasher::default();
        let mut bytes = 0;
        let mut buffer = vec![0; BUFFER_BYTES];
        for ModelFile { name, path, .. } in &self.0 {
            let mut file = match File::open(path) {
                Err(error) if self.0.len() > 1 && is_closed(&error) => continue,
                file => file?,
            };
            let mut hasher = Hasher::default();
            while let length @ 1.. = file.read(&mut buffer)? {
                hasher.update(&buffer[..length]);
                bytes += length as u64;
                progress(bytes);
            }

            listing.update(format!("{}  ", hasher.finish().digits()).as_bytes());
            listing.update(name.as_os_str().as_bytes());
            listing.update(b"\n");
        }
        Ok(Content { digest: listing.finish(), bytes })
    }
}

fn is_closed(error: &io::Error) -> bool {
    error.kind() == ErrorKind::PermissionDenied
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn folder_with(names: &[&str]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for name in names {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, name).unwrap();
        }
        folder
    }

    fn content(path: &Path) -> Content {
        Files::list(path).unwrap().read(|_| {}).unwrap()
    }

    #[test]
    fn the_digest_is_that_of_the_output_of_sha256sum() {
        let folder = folder_with(&["b", "a/z", "a.json", "B"]);
        let script = "find * -type f | LC_ALL=C sort | xargs sha256sum | sha256sum";
        let output = Command::new("sh").args(["-c", script]).current_dir(&folder).output().unwrap();
        let expected = format!("{}  -\n", content(folder.path()).digest.digits());
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected);
    }

    #[test]
    fn caches_and_broken_links_are_not_part_of_the_content() {
        let plain = folder_with(&["weights"]);
        let used = folder_with(&["weights", ".cache/lock", "__pycache__/features.pyc"]);
        std::os::unix::fs::symlink("nowhere", used.path().join("link")).unwrap();
        assert_eq!(content(used.path()), content(plain.path()));
        assert_eq!(content(&used.path().join("weights")), content(plain.path()));
    }

    #[test]
    fn a_replaced_file_changes_the_stamp_and_the_content() {
        let folder = folder_with(&["weights"]);
        let before = Files::list(folder.path()).unwrap();
        let original = content(folder.path());
        fs::write(folder.path().join("new"), "WEIGHTS").unwrap();
        fs::rename(folder.path().join("new"), folder.path().join("weights")).unwrap();
        assert_ne!(Files::list(folder.path()).unwrap().stamp(), before.stamp());
        assert_ne!(content(folder.path()), original);
    }
}
