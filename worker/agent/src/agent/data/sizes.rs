//! Measures the node's data in the background, at a bounded cost.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_files::{ORIGINALS_DIR, REPLACED_DIR};
use muster_folders::List;
use muster_folders::outputs::{CopyRecords, Scan};
use muster_model::data::DataKind;
use muster_outputs::Class;
use parking_lot::{Condvar, Mutex};

use super::inventory::Directory;
use super::{Layout, NodeData};

/// After measuring everything, the agent rests for this many times as long as that took.
const REST_FACTOR: u32 = 20;

/// The latest measurements.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    known: Mutex<Known>,
    finished: Condvar,
}

#[derive(Debug, Default)]
struct Known {
    directories: BTreeMap<PathBuf, Size>,
    caches: Vec<(&'static str, u64)>,
    is_measuring: bool,
    directories_rest: Rest,
    /// The caches have many files, which must not delay the sizes of a few small directories.
    caches_rest: Rest,
}

/// The end of the pause after a measurement.
#[derive(Debug, Default)]
struct Rest(Option<Instant>);

impl Rest {
    fn after(started: Instant) -> Self {
        Self(Some(Instant::now() + started.elapsed() * REST_FACTOR))
    }

    fn is_over(&self) -> bool {
        self.0.is_none_or(|end| end <= Instant::now())
    }
}

#[derive(Debug, Clone, Copy)]
struct Size {
    bytes: u64,
    /// The part of `bytes` that the copies of a run's outputs take among its logs.
    output_bytes: u64,
    /// The part of a claim's `bytes` that the originals of replaced files take.
    replaced_bytes: Option<u64>,
    kind: DataKind,
    was_active: bool,
}

impl Known {
    /// Whether it is unknown if a directory has files of its own. A drain depends on that, so such
    /// a directory is measured even during the rest.
    fn is_in_doubt(&self, directory: &Directory) -> bool {
        self.directories.get(&directory.path).is_none_or(|size| match size.kind {
            DataKind::Folders => size.was_active || directory.is_active,
            _ => size.bytes == 0 && !is_empty(&directory.path),
        })
    }
}

impl Sizes {
    /// Returns the kind of a directory, and its size if that is known.
    pub(super) fn get(&self, directory: &Directory) -> (DataKind, Option<u64>) {
        if directory.kind.is_original() && is_empty(&directory.path) {
            return (directory.kind, Some(0));
        }
        match self.known.lock().directories.get(&directory.path) {
            Some(size) if size.bytes > 0 || !size.kind.is_original() => {
                (size.kind, Some(size.bytes))
            }
            _ => (directory.kind, None),
        }
    }

    /// Returns what the copies of a run's outputs take in a directory of logs.
    pub(super) fn output_bytes(&self, directory: &Directory) -> u64 {
        self.known.lock().directories.get(&directory.path).map_or(0, |size| size.output_bytes)
    }

    /// Returns what the originals of replaced files take in a claim, if that has been measured.
    pub(super) fn replaced_bytes(&self, directory: &Directory) -> Option<u64> {
        self.known.lock().directories.get(&directory.path)?.replaced_bytes
    }

    /// Has the next measurement include the caches.
    pub(super) fn expire_caches(&self) {
        self.known.lock().caches_rest = Rest::default();
    }

    /// Drops the size of a directory whose contents have been replaced.
    pub(super) fn forget(&self, directory: &Path) {
        self.known.lock().directories.remove(directory);
    }

    pub(super) fn caches(&self) -> Vec<(&'static str, u64)> {
        self.known.lock().caches.clone()
    }
}

impl NodeData {
    /// Starts to measure the directories that are due, and waits for the result up to `patience`.
    pub(super) fn measure(self: &Arc<Self>, directories: &[Directory], patience: Duration) {
        let deadline = Instant::now() + patience;
        let finished = &self.sizes.finished;
        let mut known = self.sizes.known.lock();
        finished.wait_while_until(&mut known, |known| known.is_measuring, deadline);
        if known.is_measuring {
            return;
        }

        let paths: BTreeSet<&PathBuf> = directories.iter().map(|found| &found.path).collect();
        known.directories.retain(|path, _| paths.contains(path));
        let is_full = known.directories_rest.is_over();
        let (mut due, others): (Vec<_>, Vec<_>) =
            directories.iter().cloned().partition(|directory| known.is_in_doubt(directory));
        if is_full {
            due.extend(others);
        }
        for directory in &due {
            // Until the comparison says otherwise, the folder may have outputs.
            if known.is_in_doubt(directory) {
                known.directories.remove(&directory.path);
            }
        }

        let data = Arc::clone(self);
        let thread = std::thread::Builder::new().name("measure-data".into());
        known.is_measuring = thread.spawn(move || data.measure_all(due, is_full)).is_ok();
        finished.wait_while_until(&mut known, |known| known.is_measuring, deadline);
    }

    fn measure_all(&self, directories: Vec<Directory>, is_full: bool) {
        let started = Instant::now();
        for directory in directories {
            let size = self.layout.size_of(&directory);
            self.sizes.known.lock().directories.insert(directory.path, size);
        }

        if is_full {
            self.sizes.known.lock().directories_rest = Rest::after(started);
        }

        let caches_are_due = self.sizes.known.lock().caches_rest.is_over();
        if caches_are_due {
            let started = Instant::now();
            let caches = self.layout.caches.usage().into_iter().flat_map(|budget| budget.caches);
            let caches = caches.map(|cache| (cache.name, cache.size)).collect();
            let mut known = self.sizes.known.lock();
            known.caches = caches;
            known.caches_rest = Rest::after(started);
        }
        self.sizes.known.lock().is_measuring = false;
        self.sizes.finished.notify_all();
    }
}

/// Returns what a job's folder occupies. The jobs that link to a file of a base divide its size.
fn share_of(directory: &Path) -> u64 {
    let sizes = muster_disk::walk(directory).flatten().skip(1).map(|entry| {
        let own = entry.metadata.blocks() * 512;
        let jobs = entry.metadata.nlink().saturating_sub(1).max(1);
        if entry.metadata.is_dir() { own } else { own / jobs }
    });
    sizes.sum()
}

/// Returns what the originals of the files occupy that merges have replaced in a claim.
fn size_of_originals(claim: &Path) -> io::Result<u64> {
    let mut path = claim.to_owned();
    for name in [REPLACED_DIR, ORIGINALS_DIR] {
        path.push(name);
        // Jobs can put a link there.
        if !muster_disk::metadata_optional(&path)?.is_some_and(|found| found.is_dir()) {
            return Ok(0);
        }
    }
    Ok(muster_disk::usage(&path))
}

impl Layout {
    fn size_of(&self, directory: &Directory) -> Size {
        let is_unchanged =
            directory.kind == DataKind::Outputs && !self.has_outputs(&directory.path);
        let kind = if is_unchanged { DataKind::Folders } else { directory.kind };
        let usage = if directory.kind == DataKind::Outputs { share_of } else { muster_disk::usage };
        // Empty files occupy nothing.
        let bytes = usage(&directory.path).max(u64::from(!is_empty(&directory.path)));
        let copies = directory.path.join(muster_files::KEPT_DIR);
        let has_copies =
            kind == DataKind::Logs && copies.symlink_metadata().is_ok_and(|it| it.is_dir());
        let output_bytes = if has_copies { usage(&copies).min(bytes) } else { 0 };
        let replaced_bytes = if kind == DataKind::Claim {
            size_of_originals(&directory.path).ok().map(|size| size.min(bytes))
        } else {
            None
        };
        Size { bytes, output_bytes, replaced_bytes, kind, was_active: directory.is_active }
    }

    /// Whether the folder of a job may have files that were not sent with it.
    pub(super) fn has_outputs(&self, folder: &Path) -> bool {
        let compare = || {
            if !is_empty(&folder.join("trial")) || !is_empty(&folder.join("tmp")) {
                return Ok(true);
            }
            let name = match fs::read_to_string(folder.join("name")) {
                // No folder was sent, or it has not arrived yet.
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
                name => name?,
            };
            let sent = (self.find_list)(&name).or_else(|| muster_files::moved_list(folder, &name));
            let Some(sent) = sent else { return Ok(true) };

            // What the job has written next to its copy is an output, too.
            let entries: Vec<_> = fs::read_dir(folder.join("copy"))?.collect::<io::Result<_>>()?;
            match &entries[..] {
                [copy] if copy.file_type()?.is_dir() => differs(sent, &copy.path()),
                entries => Ok(!entries.is_empty()),
            }
        };
        compare().unwrap_or(true)
    }
}

/// Whether a copy has a file or a link that was not sent.
fn differs(sent: List, copy: &Path) -> io::Result<bool> {
    let name = copy.file_name().unwrap_or_default().into();
    let records = &CopyRecords { name, sent: Some(sent), ..CopyRecords::default() };
    let root = copy.parent().unwrap_or(copy);

    let mut has_output = false;
    Scan { root, top: &records.name, records, is_wanted: Class::is_output }.run(&mut |found| {
        let is_written = !found.is_sent && found.version.kind.is_file_or_link();
        has_output |=
            found.is_closed || (is_written && !muster_outputs::is_bookkeeping(&found.path));
        Ok(())
    })?;
    Ok(has_output)
}

/// Whether a directory is missing or has no entries.
fn is_empty(directory: &Path) -> bool {
    match fs::read_dir(directory) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}
