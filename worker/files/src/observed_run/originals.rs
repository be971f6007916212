//! Saves the user's files from a manifest that was written for a container, and takes names such as
//! `data` or `train.py` for its own.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use muster_folders::outputs::modification_time;
use muster_model::{JobOrigin, LaunchSpec};

use super::ledger::Ledger;
use super::outputs::is_version;
use super::searching::search;
use super::{Found, Listing, Run, Shared, copies};
use crate::merge::REPLACED_DIR;
use crate::set_aside::some_names;

/// In the directory of the job's logs, while it runs.
const STAGING_DIR: &str = "originals";
/// The copies delay the start.
const MAX_BYTES: u64 = 250_000_000;
const MAX_FILES: usize = 5000;

/// Copies the entries of the folder whose names are in the commands of a manifest. An entry beyond
/// the limits is left out. Blocks, and runs with the job's rights.
pub(super) fn stage(
    shared: &Shared,
    run: &Run,
    spec: &LaunchSpec,
    ledger: &Ledger,
) -> io::Result<()> {
    let pod = &spec.role.pod;
    if pod.options().origin() != JobOrigin::Manifest || spec.metrics.is_some() {
        return Ok(());
    }
    let containers = pod.init_containers.iter().chain(&pod.containers);
    let texts = containers.flat_map(|it| it.command.iter().chain(&it.args));
    let words = texts.flat_map(|it| it.split(|c: char| !c.is_alphanumeric() && !"._-".contains(c)));
    let names: BTreeSet<&str> = words.filter(|it| !it.is_empty() && !it.starts_with('.')).collect();

    let staging = shared.data.logs_of(&run.job).join(STAGING_DIR);
    let mut bytes_left =
        MAX_BYTES.min(muster_disk::FileSystem::of(&shared.data.logs_of(&run.job))?.available / 4);
    for name in names {
        let top = run.places.folder.join(name);
        let mut files = match fs::symlink_metadata(&top) {
            Ok(found) if found.is_file() => vec![top],
            Ok(found) if found.is_dir() => {
                let files = search(shared, &top, 0, MAX_FILES)?.files;
                Vec::from_iter(files.iter().map(|file| top.join(&file.path)))
            }
            _ => continue,
        };
        // The outputs of earlier runs have their own copies.
        files.retain(|file| ledger.current_entry(&run.places.folder, file).is_none());
        let bytes: u64 = files.iter().filter_map(|it| it.metadata().ok()).map(|it| it.len()).sum();
        if files.len() <= MAX_FILES && bytes <= bytes_left {
            bytes_left -= bytes;
            files.iter().try_for_each(|file| copy_below(&run.places.folder, file, &staging))?;
        }
    }
    Ok(())
}

/// Gives back the files that the job has changed or deleted, and returns a notice if there are any.
/// Blocks, and runs with the job's rights.
pub(super) fn give_back(
    shared: &Shared,
    run: &Run,
    listing: Listing,
) -> io::Result<Option<String>> {
    let staging = shared.data.logs_of(&run.job).join(STAGING_DIR);
    let inside = Path::new(REPLACED_DIR).join(format!("{}-{}", run.name, run.short_uid()));
    let target = run.places.folder.join(&inside);

    let mut replaced: Vec<PathBuf> = Vec::new();
    for path in search(shared, &staging, 0, usize::MAX)?.files.into_iter().map(|file| file.path) {
        let copy = fs::metadata(staging.join(&path))?;
        if !is_version(&run.places.folder.join(&path), copy.len(), modification_time(&copy)) {
            copy_below(&staging, &staging.join(&path), &target)?;
            replaced.push(path);
        }
    }
    // Nobody sees the notice of a lost replica, so its successor repeats it.
    if run.found != Some(Found::Lost) && listing != Listing::First {
        muster_disk::remove_tree(&staging)?;
    }
    if replaced.is_empty() {
        return Ok(None);
    }

    fs::write(run.places.folder.join(REPLACED_DIR).join(".gitignore"), "*\n")?;
    Ok(Some(format!(
        "{} in your folder changed or disappeared while the job ran; the earlier files are in {}",
        some_names(&replaced),
        inside.display()
    )))
}

/// Copies a file to the same place below `to`. An earlier copy stays.
fn copy_below(from: &Path, file: &Path, to: &Path) -> io::Result<()> {
    let target = to.join(file.strip_prefix(from).map_err(io::Error::other)?);
    muster_disk::create_private_dir(target.parent().unwrap_or(to))?;
    let found = fs::metadata(file)?;
    match copies::copy(file, &target, found.len(), modification_time(&found)) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        copied => copied,
    }
}
