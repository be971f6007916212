//! Copies the outputs of a run in place, so that later runs can overwrite the originals.

use std::cmp::Reverse;
use std::convert::Infallible;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_disk::FileSystem;
use muster_folders::outputs::modification_time;
use muster_model::Uid;
use muster_model::observation::{Output, Writer};
use muster_privileges::untrusted;
use muster_service::{OnEnd, OnStop, TaskKind};
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;
use tracing::warn;

use super::outputs::is_version;
use super::{Run, Shared};
use crate::runtime::process::directory::{DataDirectory, create_private};
use crate::runtime::process::sweep::remove_directory;

/// In the directory of the job's logs, with which the copies are moved and deleted.
pub(super) const KEPT_DIR: &str = "kept";
const MAX_BYTES_OF_RUN: u64 = 4_000_000_000;
/// The copies of all runs take at most one in this many of the bytes that are free without them.
const SHARE_OF_DISK: u64 = 4;
pub(super) const LIMITS: &str = "the limits are 4 GB and 2,500 files for a run, and a quarter of \
    the node's free space for all runs; `muster disk prune` deletes earlier runs";

/// A stopping agent finishes the copies, because the originals may not last.
const COPY: TaskKind = TaskKind { name: "keep-outputs", on_stop: OnStop::Wait, on_end: OnEnd::Log };

/// The runs whose outputs are being copied, with their folders.
#[derive(Default)]
pub(super) struct Copying {
    runs: Mutex<Vec<(Uid, PathBuf)>>,
    finished: Condvar,
}

impl Copying {
    /// Blocks.
    pub(super) fn wait_for(&self, is_awaited: impl Fn(&Uid, &Path) -> bool) {
        let mut runs = self.runs.lock();
        self.finished.wait_while(&mut runs, |runs| runs.iter().any(|it| is_awaited(&it.0, &it.1)));
    }
}

/// Marks the outputs that fit within the limits, the newest first, and returns the others.
pub(super) fn choose(
    data: &DataDirectory,
    run: &Run,
    outputs: &mut [Output],
) -> io::Result<Vec<Output>> {
    // The folder of the module's checkpoints has this in its name, so no other run writes there.
    let is_wanted =
        |it: &&mut Output| it.writer != Writer::Contested && !it.path.contains(run.short_uid());
    let mut wanted: Vec<&mut Output> = outputs.iter_mut().filter(is_wanted).collect();
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    wanted.sort_by_key(|output| Reverse(output.modified_ns));

    let others = bytes_of_others(data, &run.job)?;
    // The copies of earlier generations are taken over or replaced.
    let own: u64 = wanted.iter().filter(|it| it.is_kept).map(|it| it.size).sum();
    let free = FileSystem::of(data.path())?.available + own;
    let limit = ((free + others) / SHARE_OF_DISK).saturating_sub(others).min(MAX_BYTES_OF_RUN);
    let mut bytes = 0;
    let mut not_kept = Vec::new();
    for output in wanted {
        output.is_kept = output.files.is_none() && bytes + output.size <= limit;
        if output.is_kept {
            bytes += output.size;
        } else {
            not_kept.push(output.clone());
        }
    }
    File::create(sizes(data).join(format!("{}.{bytes}", run.job)))?;
    Ok(not_kept)
}

/// The directory with an empty file `UID.BYTES` for each run that has copies.
fn sizes(data: &DataDirectory) -> PathBuf {
    data.in_place().join("sizes")
}

/// Adds up the copies of other runs, and forgets those of this one and of deleted ones.
fn bytes_of_others(data: &DataDirectory, own: &Uid) -> io::Result<u64> {
    create_private(&sizes(data))?;
    let mut sum = 0;
    for entry in muster_disk::entries(&sizes(data))? {
        let name = entry.file_name().to_string_lossy().into_owned();
        match name.rsplit_once('.').map(|(job, bytes)| (job, bytes.parse::<u64>())) {
            Some((job, Ok(bytes))) if job != own.0 && data.logs().join(job).exists() => {
                sum += bytes
            }
            // Another run may be removing it too.
            _ => drop(fs::remove_file(entry.path())),
        }
    }
    Ok(sum)
}

/// The copies of one run. Until this is dropped, its readers and the next run in its folder wait.
pub(super) struct Copies {
    run: Arc<Run>,
    logs: PathBuf,
    outputs: Vec<Output>,
    copying: Arc<Copying>,
}

pub(super) fn prepare(shared: &Shared, run: Arc<Run>, mut outputs: Vec<Output>) -> Copies {
    outputs.retain(|output| output.is_kept);
    let copying = Arc::clone(&shared.observed_runs.copying);
    copying.runs.lock().push((run.job.clone(), run.folder.clone()));
    Copies { logs: shared.data.logs_of(&run.job), run, outputs, copying }
}

impl Drop for Copies {
    fn drop(&mut self) {
        let mut runs = self.copying.runs.lock();
        if let Some(position) = runs.iter().position(|(job, _)| *job == self.run.job) {
            runs.remove(position);
        }
        self.copying.finished.notify_all();
    }
}

impl Copies {
    /// Returns a channel that is closed when the copies are complete.
    pub(super) fn start(self, shared: &Shared) -> oneshot::Receiver<Infallible> {
        let (busy, finished) = oneshot::channel();
        let copying = tokio::task::spawn_blocking(move || {
            let _busy = busy;
            if let Err(error) = self.run.access(|| self.write()).flatten() {
                warn!(job = %self.run.job, %error, "not all outputs of a run in place are kept");
            }
        });
        shared.tasks.spawn(COPY, copying);
        finished
    }

    /// Replaces the copies of earlier generations, and continues after an error.
    fn write(&self) -> io::Result<()> {
        let kept = self.logs.join(KEPT_DIR);
        if self.outputs.is_empty() {
            return remove_directory(&kept);
        }
        // This fails if the job has been deleted.
        let staging = self.logs.join(format!("{KEPT_DIR}-{}", self.run.generation));
        remove_directory(&staging)?;
        DirBuilder::new().mode(0o700).create(&staging)?;

        let mut result = Ok(());
        for output in &self.outputs {
            let target = staging.join(&output.path);
            let earlier = kept.join(&output.path);
            fs::metadata(&staging)?;
            fs::create_dir_all(target.parent().unwrap_or(&staging))?;
            if !is_version(&earlier, output.size, output.modified_ns)
                || fs::hard_link(&earlier, &target).is_err()
            {
                let source = self.run.folder.join(&output.path);
                result = result.and(copy(&source, &target, output.size, output.modified_ns));
            }
        }
        remove_directory(&kept)?;
        fs::rename(staging, kept).and(result)
    }
}

/// Copies one version of a file, or nothing. The kernel shares the blocks instead where the file
/// system can.
pub(super) fn copy(from: &Path, to: &Path, size: u64, modified_ns: i64) -> io::Result<()> {
    let source = untrusted::open(from)?;
    let mode = source.metadata()?.mode() & 0o777;
    let mut target = File::options().write(true).create_new(true).mode(mode).open(to)?;
    let mut write = || {
        io::copy(&mut io::Read::take(&source, size), &mut target)?;
        let after = source.metadata()?;
        if after.len() != size || modification_time(&after) != modified_ns {
            return Err(io::Error::other(format!("{} has changed", from.display())));
        }
        target.set_modified(after.modified()?)
    };
    write().inspect_err(|_| drop(fs::remove_file(to)))
}
