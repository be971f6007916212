//! The results that a repeated run has left outside its project, and the checkpoints that later
//! runs have added to them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_outputs::weights::{REPEATED_RESULTS, may_hold_weights};
use nix::mount::MsFlags;

use super::scratch::{SHARED_MEMORY, TMP_DIR};
use super::table::{bind_fd, open_path, restrict};
use crate::failure::{Failure, OrFailure};
use crate::record::Launch;

/// The folder in a replica's directory that has what covers a checkpoint.
const COVERS_DIR: &str = "covers";

/// What a repetition must not write or read. No path has links.
#[derive(Debug)]
pub(super) struct Results {
    /// The run's outputs, and their folders.
    pub(super) paths: BTreeSet<PathBuf>,
    /// What the program could resume from.
    checkpoints: Vec<PathBuf>,
    covers: PathBuf,
}

impl Results {
    /// Finds the results that are not below a `granted` path. `directory` is the replica's
    /// directory, and nothing is hidden that contains a `writable` path.
    pub(super) fn find(
        launch: &Launch,
        directory: &Path,
        granted: &[PathBuf],
        writable: &[PathBuf],
    ) -> Self {
        let pod = &launch.spec.role.pod;
        // The project gets an overlay, which cannot be mounted over other mounts.
        let project = pod.options().original_folder().and_then(|it| fs::canonicalize(it).ok());
        let is_exempt = |path: &Path| granted.iter().chain(&project).any(|it| path.starts_with(it));

        let mut paths = BTreeSet::new();
        let mut folders = BTreeSet::new();
        let mut first = u64::MAX;
        let lines = pod.annotations.get(REPEATED_RESULTS).into_iter().flat_map(|it| it.lines());
        for (time, path) in lines.filter_map(|line| line.split_once(' ')) {
            first = first.min(time.parse().unwrap_or(u64::MAX));
            let path = Path::new(path);
            paths.extend(fs::canonicalize(path));
            folders.extend(folders_of(path).flat_map(fs::canonicalize));
        }
        // Other programs have their files there.
        folders.retain(|it| ![TMP_DIR, SHARED_MEMORY].map(Path::new).contains(&it.as_path()));
        paths.extend(folders);
        paths.retain(|path| !is_exempt(path));

        let since = UNIX_EPOCH + Duration::from_nanos(first);
        let entries = paths.iter().flat_map(fs::read_dir).flatten().flatten();
        let candidates = entries.map(|entry| entry.path()).chain(paths.iter().cloned());
        let mut checkpoints = Vec::from_iter(BTreeSet::from_iter(candidates));
        checkpoints.retain(|path| {
            let is_needed = writable.iter().chain(&project).any(|it| it.starts_with(path));
            !is_needed && !is_exempt(path) && is_checkpoint(path, since)
        });
        // A cover hides the mount points below it.
        checkpoints.dedup_by(|inner, outer| inner.starts_with(outer));
        Self { paths, checkpoints, covers: directory.join(COVERS_DIR) }
    }

    /// Makes the checkpoints empty and read-only in this thread's namespace.
    pub(super) fn hide(&self) -> Result<(), Failure> {
        let [folder, file] = ["folder", "file"].map(|name| self.covers.join(name));
        for path in &self.checkpoints {
            let failed = || format!("cannot hide {} from the repetition", path.display());
            fs::create_dir_all(&folder).and_then(|()| File::create(&file)).or_transient(failed())?;
            open_path(if path.is_dir() { &folder } else { &file })
                .and_then(|cover| bind_fd(&cover, path))
                .and_then(|()| restrict(path, MsFlags::MS_RDONLY))
                .or_transient(failed())?;
        }
        Ok(())
    }
}

/// Returns the folder of an output. For one such as `checkpoint-500`, it also returns the folder
/// that has the later ones.
fn folders_of(output: &Path) -> impl Iterator<Item = &Path> {
    let is_numbered = |folder: &Path| {
        let name = folder.file_name().unwrap_or_default();
        may_hold_weights(name.as_ref()) && name.as_encoded_bytes().iter().any(u8::is_ascii_digit)
    };
    let count = if output.parent().is_some_and(is_numbered) { 2 } else { 1 };
    output.ancestors().skip(1).take(count)
}

/// Whether an entry has the name of a checkpoint, and dates from `since` or later.
fn is_checkpoint(path: &Path, since: SystemTime) -> bool {
    let Ok(found) = path.symlink_metadata() else { return false };
    // An older directory may have inputs too.
    let time = if found.is_dir() { found.created() } else { found.modified() };
    (found.is_dir() || found.is_file())
        && may_hold_weights(path.file_name().unwrap_or_default().as_ref())
        && time.or_else(|_| found.modified()).is_ok_and(|time| time >= since)
}
