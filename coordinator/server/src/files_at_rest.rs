//! Reads and shrinks the files of a coordinator that need not run, such as that of a Slurm job.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_apiserver::subject::Subject;
use muster_driver::{DiskError, StoppedMember};
use muster_folders::Store;
use muster_run_records::comparison::{self};
use muster_runs::comparison::{Comparison, ForeignRun};
use thiserror::Error;

use crate::caches::FOLDERS_DIRECTORY;
use crate::config::SMALL_SEGMENT_BYTES;

const MEMBER_DIRECTORY: &str = "coordinator";
const SNAPSHOTS: &str = "log/snapshots";
const SEGMENTS: &str = "log/wal";
/// The files of a member from which its state is recovered.
const STATE_FILES: [&str; 3] = ["cluster", SNAPSHOTS, SEGMENTS];
/// Begins the names of the log's preallocated segments.
const SPARE_PREFIX: &str = "spare-";

/// Why the files of a coordinator cannot be used.
#[derive(Debug, Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    State(#[from] DiskError),
    #[error(transparent)]
    Code(#[from] muster_folders::Error),
    #[error("{} has no state of a coordinator", .0.display())]
    NoState(PathBuf),
    #[error("{0}")]
    Comparison(String),
}

/// Copies the state, the keys and the recorded code of the data directory `data`, which does not
/// change, to the data directory `target`.
pub fn copy_for_reading(data: &Path, target: &Path) -> Result<(), Error> {
    copy_state(data, target)?;
    let parts = Path::new(FOLDERS_DIRECTORY).join("parts");
    for path in [&*parts, Path::new("keys")] {
        copy_tree(&data.join(path), &target.join(path))?;
    }
    Ok(())
}

fn copy_state(data: &Path, target: &Path) -> Result<(), Error> {
    if !muster_driver::is_member(&data.join(MEMBER_DIRECTORY)) {
        return Err(Error::NoState(data.to_owned()));
    }
    let source = data.join(MEMBER_DIRECTORY);
    let target = target.join(MEMBER_DIRECTORY);
    // A member that runs, or is being shrunk, may compact its log meanwhile.
    loop {
        let before = log_files(&source)?;
        for name in STATE_FILES {
            copy_tree(&source.join(name), &target.join(name))?;
        }
        if log_files(&source)? == before {
            return Ok(());
        }
        fs::remove_dir_all(&target)?;
    }
}

fn log_files(member: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut files = muster_disk::entries(&member.join(SEGMENTS))?;
    files.extend(muster_disk::entries(&member.join(SNAPSHOTS))?);
    Ok(files.iter().map(fs::DirEntry::path).collect())
}

/// Copies a file or a directory, if it exists.
fn copy_tree(source: &Path, target: &Path) -> io::Result<()> {
    let Some(metadata) = muster_disk::metadata_optional(source)? else { return Ok(()) };
    if !metadata.is_dir() {
        target.parent().map(fs::create_dir_all).transpose()?;
        return muster_disk::optional(source, fs::copy(source, target)).map(drop);
    }
    for entry in muster_disk::entries(source)?.iter().filter(|entry| !is_spare(entry)) {
        copy_tree(&entry.path(), &target.join(entry.file_name()))?;
    }
    Ok(())
}

fn is_spare(entry: &fs::DirEntry) -> bool {
    entry.file_name().to_string_lossy().starts_with(SPARE_PREFIX)
}

/// Compares runs of different coordinators, on copies of their states in `scratch`.
pub fn compare_across(runs: Vec<ForeignRun>, scratch: &Path) -> Result<Comparison, Error> {
    let store = Store::open(&scratch.join("code"))?;
    let refused = |status: muster_apimachinery::ApiStatus| Error::Comparison(status.message);
    let mut stored = Vec::new();
    for (index, run) in runs.into_iter().enumerate() {
        let ForeignRun { data, name, .. } = &run;
        let copy = scratch.join(index.to_string());
        copy_state(data, &copy)?;
        let member = StoppedMember::open(&copy.join(MEMBER_DIRECTORY))?;
        let state = member.ok_or_else(|| Error::NoState(data.clone()))?.state;

        let subject = Subject::new(&name.kind, &name.namespace, &name.name).map_err(refused)?;
        let job = subject.job(&state).map_err(refused)?;
        if let Some(code) = muster_run_records::record::code_of(&state, job) {
            copy_code(&data.join(FOLDERS_DIRECTORY), code, &store)?;
        }
        stored.push((run, state));
    }
    comparison::compare_across(&stored, &store).map_err(refused)
}

/// Copies what the store at `source` has of one folder. The comparison reports what is missing.
fn copy_code(source: &Path, digest: &str, store: &Store) -> Result<(), Error> {
    let Ok(folder) = digest.parse() else { return Ok(()) };
    let copy_part = |part| {
        let target = store.part_path(part);
        let inside = target.strip_prefix(store.root()).map_err(io::Error::other)?;
        copy_tree(&source.join(inside), &target)
    };
    copy_part(folder)?;
    if let Some(list) = store.list(folder)? {
        list.parts().try_for_each(|(part, _)| copy_part(part))?;
    }
    Ok(())
}

/// Reduces the files of a cluster's only member, which has stopped, to one snapshot and one small
/// segment. It can start from them again, also if this is interrupted.
pub fn shrink(data: &Path) -> Result<(), Error> {
    let directory = data.join(MEMBER_DIRECTORY);
    let Some(member) = StoppedMember::open_with_segments(&directory, SMALL_SEGMENT_BYTES)? else {
        return Ok(());
    };
    let records = directory.join("records");
    muster_disk::optional(&records, fs::remove_dir_all(&records))?;
    member.compact()?;
    for spare in muster_disk::entries(&directory.join(SEGMENTS))?.into_iter().filter(is_spare) {
        fs::remove_file(spare.path())?;
    }
    Ok(())
}
