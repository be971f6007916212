//! Copies the outputs of a run, so that later runs can overwrite the originals.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use muster_disk::{Durability, FileSystem, Touch as _, is_stored_time, write_atomic_private};
use muster_folders::outputs::{modification_time, with_path};
use muster_model::observation::{Output, Writer};
use muster_model::{Generation, Uid};
use muster_privileges::{Confinement, access_files, untrusted};
use muster_service::{OnEnd, OnStop, TaskKind};
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tracing::warn;

use super::ledger::Ledger;
use super::outputs::{RECORD_FILE, is_version};
use super::places::{Places, overlap};
use super::{Listing, Run, Shared};
use crate::directory::DataDirectory;

/// In the directory of the job's logs, with which the copies are moved and deleted.
pub const KEPT_DIR: &str = "kept";
const MAX_BYTES_OF_RUN: u64 = 4_000_000_000;
/// The copies of all runs take at most one in this many of the bytes that are free without them.
const SHARE_OF_DISK: u64 = 4;
pub(super) const LIMITS: &str = "the limits are 4 GB and 2,500 files for a run, and a quarter of \
    the node's free space for all runs; `muster disk prune --outputs` deletes earlier runs";

/// A stopping agent finishes the copies, because the originals may not last.
const COPY: TaskKind = TaskKind { name: "keep-outputs", on_stop: OnStop::Wait, on_end: OnEnd::Log };

/// The copies that are being made, the oldest first.
#[derive(Default)]
pub(super) struct Copying {
    queue: Mutex<Vec<Pending>>,
    changed: Condvar,
    tickets: AtomicU64,
}

struct Pending {
    ticket: u64,
    job: Uid,
    /// The directories from which it still reads.
    places: Vec<PathBuf>,
}

impl Copying {
    /// Waits until the copies of a job are durable. Blocks.
    pub(super) fn wait_for_job(&self, job: &Uid) {
        self.wait_for(|pending| pending.job == *job);
    }

    /// Waits until the outputs of other jobs in some directories may be overwritten. Blocks.
    pub(super) fn wait_for_others(&self, job: &Uid, places: &[PathBuf]) {
        self.wait_for(|pending| pending.job != *job && overlap(&pending.places, places));
    }

    pub(super) fn has_job(&self, job: &Uid) -> bool {
        self.queue.lock().iter().any(|pending| pending.job == *job)
    }

    fn wait_for(&self, is_awaited: impl Fn(&Pending) -> bool) {
        self.changed.wait_while(&mut self.queue.lock(), |queue| queue.iter().any(&is_awaited));
    }

    fn change(&self, change: impl FnOnce(&mut Vec<Pending>)) {
        change(&mut self.queue.lock());
        self.changed.notify_all();
    }
}

/// Marks the outputs that fit within the limits, and returns the others. Those in the folder come
/// first, so that scratch files elsewhere cannot displace a model, and then the newest.
pub(super) fn choose(
    data: &DataDirectory,
    run: &Run,
    places: &Places,
    outputs: &mut [Output],
) -> io::Result<Vec<Output>> {
    // The folder of the module's checkpoints has this in its name, so no other run writes there.
    let is_wanted =
        |it: &&mut Output| it.writer != Writer::Contested && !it.path.contains(run.short_uid());
    let mut wanted: Vec<&mut Output> = outputs.iter_mut().filter(is_wanted).collect();
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    wanted.sort_by_cached_key(|it| (places.is_outside(&it.path), Reverse(it.modified_ns)));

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
    muster_disk::create_private_dir(&sizes(data))?;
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

/// What is to be copied. It is stored until that is done, so that the next agent can continue.
#[derive(Serialize, Deserialize)]
struct Plan {
    job: Uid,
    generation: Generation,
    /// Whether it belongs to the generation's second listing.
    #[serde(default)]
    is_second: bool,
    folder: PathBuf,
    /// The folder, and the targets of its links.
    places: Vec<PathBuf>,
    rights: Option<Confinement>,
    /// Identifies the boot in which the copy began.
    boot: Option<String>,
    outputs: Vec<Output>,
}

/// The copies of one run. Until this is dropped, its readers wait.
pub(super) struct Copies {
    shared: Arc<Shared>,
    plan: Plan,
    ticket: u64,
}

/// The outputs that were to be copied and have no copy, and the first reason.
pub(super) struct Failed {
    pub(super) outputs: Vec<Output>,
    pub(super) error: io::Error,
}

/// Stores the plan to copy the outputs that [`choose`] has marked. Blocks.
pub(super) fn prepare(
    shared: &Arc<Shared>,
    run: &Run,
    outputs: &[Output],
    listing: Listing,
) -> Copies {
    let plan = Plan {
        job: run.job.clone(),
        generation: run.generation,
        is_second: listing == Listing::Second,
        folder: run.places.folder.clone(),
        places: run.places.all(),
        rights: run.rights.clone(),
        boot: boot(),
        outputs: outputs.iter().filter(|output| output.is_kept).cloned().collect(),
    };
    let store = || {
        muster_disk::create_private_dir(&plans(&shared.data))?;
        let bytes = serde_json::to_vec(&plan)?;
        write_atomic_private(&plan.file(&shared.data), &bytes, Durability::Buffered)
    };
    if !plan.outputs.is_empty()
        && let Err(error) = store()
    {
        warn!(job = %plan.job, %error, "the copies of a run will not continue after a crash");
    }
    Copies::new(shared, plan)
}

/// Continues the copies that an earlier agent has not finished. Blocks.
pub(super) fn resume(shared: &Arc<Shared>) -> io::Result<()> {
    let mut unfinished: Vec<Plan> = Vec::new();
    for entry in muster_disk::entries(&plans(&shared.data))? {
        match serde_json::from_slice(&fs::read(entry.path())?) {
            Ok(plan) => unfinished.push(plan),
            // A power cut has damaged it. Readers see which copies exist.
            Err(_) => fs::remove_file(entry.path())?,
        }
    }
    unfinished.sort_by_key(|plan| (plan.generation, plan.is_second));
    for plan in unfinished {
        drop(Copies::new(shared, plan).start());
    }
    Ok(())
}

fn boot() -> Option<String> {
    muster_disk::boot_id().ok()
}

fn plans(data: &DataDirectory) -> PathBuf {
    data.in_place().join("plans")
}

impl Plan {
    fn file(&self, data: &DataDirectory) -> PathBuf {
        let suffix = if self.is_second { ".second" } else { "" };
        plans(data).join(format!("{}.{}{suffix}", self.job, self.generation))
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        let copying = &self.shared.observed_runs.copying;
        copying.change(|queue| queue.retain(|pending| pending.ticket != self.ticket));
    }
}

impl Copies {
    fn new(shared: &Arc<Shared>, plan: Plan) -> Self {
        let copying = &shared.observed_runs.copying;
        let ticket = copying.tickets.fetch_add(1, Ordering::Relaxed);
        let pending = Pending { ticket, job: plan.job.clone(), places: plan.places.clone() };
        copying.change(|queue| queue.push(pending));
        Self { shared: Arc::clone(shared), plan, ticket }
    }

    /// Returns a channel that gets the result once the copies are durable.
    pub(super) fn start(self) -> oneshot::Receiver<Option<Failed>> {
        let (sender, finished) = oneshot::channel();
        let shared = Arc::clone(&self.shared);
        let copying = tokio::task::spawn_blocking(move || {
            let failed = self.make();
            drop(self);
            drop(sender.send(failed));
        });
        shared.tasks.spawn(COPY, copying);
        finished
    }

    fn make(&self) -> Option<Failed> {
        let Plan { job, folder, rights, outputs, .. } = &self.plan;
        let data = &self.shared.data;
        let copying = &self.shared.observed_runs.copying;
        copying.wait_for(|pending| pending.job == *job && pending.ticket < self.ticket);

        let logs = data.logs_of(job);
        let result = access_files(rights.as_ref(), || self.write(&logs)).flatten();
        // Only a plan with outputs is stored.
        let _ = fs::remove_file(self.plan.file(data));
        let error = result.err()?;
        warn!(%job, %error, "not all outputs of a run are kept");

        let kept = logs.join(KEPT_DIR);
        let lacking = || outputs.iter().filter(|it| !has_copy(&kept, it)).cloned().collect();
        let outputs = access_files(rights.as_ref(), lacking).unwrap_or_else(|_| outputs.clone());
        let is_later = |pending: &Pending| pending.job == *job && pending.ticket > self.ticket;
        let is_tried_again = copying.queue.lock().iter().any(is_later);
        if !is_tried_again
            && let Err(error) = Ledger::add_failed_copies(data, folder, job, &outputs)
        {
            warn!(%job, %error, "the next run will not warn of outputs that have no copy");
        }
        Some(Failed { outputs, error })
    }

    /// Replaces the copies of earlier generations, and continues after an error. Only durable files
    /// get into the directory that readers see.
    fn write(&self, logs: &Path) -> io::Result<()> {
        let kept = logs.join(KEPT_DIR);
        if self.plan.outputs.is_empty() {
            return muster_disk::remove_tree(&kept);
        }
        // This fails if the job has been deleted.
        let staging = logs.join(format!("{KEPT_DIR}-{}", self.plan.generation));
        if !staging.is_dir() {
            DirBuilder::new().mode(0o700).create(&staging)?;
        }

        let mut result = Ok(());
        let mut paths = BTreeSet::new();
        for output in &self.plan.outputs {
            fs::metadata(&staging)?;
            let place = Output::place_of(output.path.as_ref());
            match self.stage(output, &staging.join(&place), &kept.join(&place)) {
                // A link cannot be opened, and is durable with its directory.
                Ok(()) => {
                    let entries = place.ancestors().skip(usize::from(output.link.is_some()));
                    paths.extend(entries.map(|path| staging.join(path)));
                }
                failed => result = result.and(failed),
            }
        }
        if result.is_ok() {
            // The next run need not wait for the disk. After a failure, it waits for the ledger.
            self.shared.observed_runs.copying.change(|queue| {
                if let Some(own) = queue.iter_mut().find(|it| it.ticket == self.ticket) {
                    own.places.clear();
                }
            });
        }

        let sync = |path: &Path| File::open(path)?.sync_all().map_err(with_path(path));
        paths.insert(logs.join(RECORD_FILE));
        if let Err(error) = paths.iter().rev().try_for_each(|path| sync(path)) {
            return muster_disk::remove_tree(&staging).and(Err(error));
        }
        muster_disk::remove_tree(&kept)?;
        fs::rename(staging, kept)?;
        sync(logs).and(result)
    }

    /// Puts one output at `target`, where an interrupted agent may have left all or part of it.
    fn stage(&self, output: &Output, target: &Path, earlier: &Path) -> io::Result<()> {
        let is_whole = |path: &Path| is_version(path, output.size, output.modified_ns);
        let source = self.plan.folder.join(&output.path);
        // After a power cut, a copy that was never synced may have its size and lack its content.
        if is_whole(target) && self.plan.boot.is_some() && self.plan.boot == boot() {
            return Ok(());
        }
        fs::create_dir_all(target.parent().unwrap_or(target))?;
        if target.symlink_metadata().is_ok() {
            fs::remove_file(target)?;
        }
        if let Some(text) = link_text(output) {
            return symlink(text, target);
        }
        if is_whole(earlier) && fs::hard_link(earlier, target).is_ok() {
            return Ok(());
        }
        copy(&source, target, output.size, output.modified_ns).map_err(with_path(&source))
    }
}

/// Whether the directory of a run's copies has an output.
pub(super) fn has_copy(kept: &Path, output: &Output) -> bool {
    let copy = kept.join(Output::place_of(output.path.as_ref()));
    match link_text(output) {
        Some(text) => fs::read_link(copy).is_ok_and(|found| found == text),
        None if output.files.is_some() => false,
        None => fs::symlink_metadata(copy).is_ok_and(|found| {
            found.is_file()
                && found.len() == output.size
                && is_stored_time(modification_time(&found), output.modified_ns)
        }),
    }
}

/// Returns what the copy of a link contains: the relative path to the copy of its target.
fn link_text(output: &Output) -> Option<PathBuf> {
    let target = Output::place_of(output.link.as_ref()?.as_ref());
    let place = Output::place_of(output.path.as_ref());
    let directory = place.parent()?;
    let shared = directory.iter().zip(&target).take_while(|(a, b)| a == b).count();
    let up = directory.iter().skip(shared).map(|_| OsStr::new(".."));
    Some(up.chain(target.iter().skip(shared)).collect())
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
            return Err(io::Error::other("it has changed"));
        }
        target.touch(after.modified()?)
    };
    write().inspect_err(|_| drop(fs::remove_file(to)))
}
