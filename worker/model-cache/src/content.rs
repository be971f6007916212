//! Identifies the content of a model's files.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_blobs::{Digest, Hasher};
use serde::{Deserialize, Serialize};

/// Limit for the files of a model.
pub(crate) const MAX_FILES: usize = 100_000;
const MAX_READERS: usize = 8;
/// A file system may give the same time to two writes that are this close.
const CLOCK_RESOLUTION: Duration = Duration::from_secs(2);

/// What a model's files hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    /// The digest of what `sha256sum` prints for the files, in the order of their names.
    pub(crate) digest: Digest,
    pub(crate) bytes: u64,
}

/// Says which files make up a model.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Extent {
    /// A file or a folder.
    pub(crate) path: PathBuf,
    /// The files and folders beside it that are loaded with it.
    pub(crate) companions: Vec<PathBuf>,
    /// Whether the checkpoints and logs that transformers' `Trainer` keeps in it are left out.
    pub(crate) skips_trainer_folders: bool,
}

impl Extent {
    pub(crate) fn whole(path: &Path) -> Self {
        Self { path: path.to_owned(), companions: Vec::new(), skips_trainer_folders: false }
    }

    /// Whether an entry is left out, by its path in the model.
    fn skips(&self, name: &Path) -> bool {
        let last = name.file_name().unwrap_or_default();
        if last.as_bytes().starts_with(b".") || last == "__pycache__" {
            return true;
        }

        let name = name.as_os_str();
        let step = name.as_bytes().strip_prefix(b"checkpoint-");
        let is_checkpoint = step.is_some_and(|step| step.iter().all(u8::is_ascii_digit));
        self.skips_trainer_folders && (is_checkpoint || name == "runs")
    }
}

/// The files that make up a model, sorted by name.
pub(crate) struct Files(Vec<ModelFile>);

struct ModelFile {
    name: PathBuf,
    path: PathBuf,
    metadata: Metadata,
}

impl Files {
    /// Lists a model's files, following links. It leaves out what a server cannot open, and what
    /// tools and servers write beside a model.
    pub(crate) fn list(extent: &Extent) -> io::Result<Self> {
        let model = &extent.path;
        let is_file = fs::metadata(model)?.is_file();
        let name = if is_file { model.file_name().unwrap_or_default() } else { "".as_ref() };

        let mut files = Self(Vec::new());
        files.add(model, Path::new(name), extent)?;
        for name in &extent.companions {
            files.add(&model.with_file_name(name), name, extent)?;
        }
        files.0.sort_by(|a, b| a.name.as_os_str().cmp(b.name.as_os_str()));
        Ok(files)
    }

    /// Adds a file, or the files below a folder, as if its path were `name`.
    fn add(&mut self, root: &Path, name: &Path, extent: &Extent) -> io::Result<()> {
        let files = &mut self.0;
        let metadata = fs::metadata(root)?;
        if metadata.is_file() {
            files.push(ModelFile { name: name.to_owned(), path: root.to_owned(), metadata });
            return Ok(());
        }

        let mut folders = vec![(root.to_owned(), name.to_owned())];
        let mut folder_count = 0;
        while let Some((folder, folder_name)) = folders.pop() {
            let entries = match fs::read_dir(folder) {
                Err(error) if folder_count > 0 && is_denied(&error) => continue,
                entries => entries?,
            };
            for entry in entries {
                let entry = entry?;
                let name = folder_name.join(entry.file_name());
                if extent.skips(&name) {
                    continue;
                }

                let path = entry.path();
                match fs::metadata(&path) {
                    Ok(metadata) if metadata.is_dir() => {
                        folders.push((path, name));
                        folder_count += 1;
                    }
                    Ok(metadata) if metadata.is_file() => {
                        files.push(ModelFile { name, path, metadata });
                    }
                    // A link may lead nowhere, or in a circle.
                    Err(error) if !path.is_symlink() && !is_denied(&error) => return Err(error),
                    _ => {}
                }
                if files.len().max(folder_count) > MAX_FILES {
                    return Err(io::Error::other(format!("it has more than {MAX_FILES} files")));
                }
            }
        }
        Ok(())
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

    /// Reads all files, several at a time. `progress` gets the size of each part that was read.
    pub(crate) fn read(&self, progress: impl Fn(u64) + Sync) -> io::Result<Content> {
        let next = AtomicUsize::new(0);
        let read_some = || {
            let mut results = Vec::new();
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                let Some(file) = self.0.get(index) else { return results };
                results.push((index, file.read(&progress)));
            }
        };
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let count = cores.min(MAX_READERS).min(self.0.len());
        let mut results = Vec::new();
        thread::scope(|scope| {
            let readers: Vec<_> = (0..count).map(|_| scope.spawn(read_some)).collect();
            for reader in readers {
                results.extend(reader.join().expect("a reader does not panic"));
            }
        });
        results.sort_by_key(|(index, _)| *index);

        let mut listing = Hasher::default();
        let mut bytes = 0;
        for (index, result) in results {
            let content = match result {
                Err(error) if self.0.len() > 1 && is_denied(&error) => continue,
                result => result?,
            };
            bytes += content.bytes;
            listing.update(format!("{}  ", content.digest.digits()).as_bytes());
            listing.update(self.0[index].name.as_os_str().as_bytes());
            listing.update(b"\n");
        }
        Ok(Content { digest: listing.finish(), bytes })
    }
}

impl ModelFile {
    fn read(&self, progress: impl Fn(u64)) -> io::Result<Content> {
        let mut hasher = Hasher::default();
        let bytes = hasher.update_from(File::open(&self.path)?, progress)?;
        Ok(Content { digest: hasher.finish(), bytes })
    }
}

fn is_denied(error: &io::Error) -> bool {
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

    fn files(path: &Path) -> Files {
        Files::list(&Extent::whole(path)).unwrap()
    }

    fn content(path: &Path) -> Content {
        files(path).read(|_| {}).unwrap()
    }

    fn names(extent: &Extent) -> Vec<String> {
        let files = Files::list(extent).unwrap();
        files.0.iter().map(|file| file.name.display().to_string()).collect()
    }

    #[test]
    fn a_file_is_listed_with_its_companions_and_without_its_other_neighbours() {
        let folder = folder_with(&["net.onnx", "data/weights", "features/a.py", "train.log"]);
        let extent = Extent {
            companions: vec!["features".into(), "data/weights".into()],
            ..Extent::whole(&folder.path().join("net.onnx"))
        };
        assert_eq!(names(&extent), ["data/weights", "features/a.py", "net.onnx"]);
    }

    #[test]
    fn the_folders_of_a_trainer_are_left_out_only_on_request() {
        let kept = ["1_Pooling/runs", "checkpoint-1.bin", "config.json"];
        let folder = folder_with(&[&kept[..], &["checkpoint-50/state", "runs/events"]].concat());
        let whole = Extent::whole(folder.path());
        assert_eq!(names(&whole).len(), 5);
        assert_eq!(names(&Extent { skips_trainer_folders: true, ..whole }), kept);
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
        let before = files(folder.path());
        let original = content(folder.path());
        fs::write(folder.path().join("new"), "WEIGHTS").unwrap();
        fs::rename(folder.path().join("new"), folder.path().join("weights")).unwrap();
        assert_ne!(files(folder.path()).stamp(), before.stamp());
        assert_ne!(content(folder.path()), original);
    }
}
