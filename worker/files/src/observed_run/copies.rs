//! Copies the outputs of a run, so that later runs can overwrite the originals.

use std::cmp::Reverse;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use muster_disk::{Durability, write_atomic_private};
use muster_model::observation::{Output, Writer};
use muster_model::{Generation, Uid};
use muster_privileges::{Confinement, access_files};
use muster_service::{OnEnd, OnStop, TaskKind};
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tracing::warn;

use super::ledger::Ledger;
use super::outputs::RECORD_FILE;
use super::places::{Places, overlap};
use super::{Listing, Run, Shared};
use crate::directory::DataDirectory;
use crate::names::decode;
use crate::saved::budget::{self, Purpose};
use crate::saved::{self, KEPT_DIR, Staging, Version};

/// The next run in the folder waits for the copies.
const MAX_BYTES_OF_RUN: u64 = 4_000_000_000;
pub(super) const LIMITS: &str = "the limits are 4 GB and 100,000 files for a run, and a quarter of \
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

    // A copy from an earlier generation may be the only one, and needs no new space.
    let mut bytes: u64 = wanted.iter().filter(|it| it.is_kept).map(|it| it.size).sum();
    budget::record(data, &run.job, Purpose::EndOfRun, bytes)?;
    let limit = (bytes + budget::room(data, Purpose::EndOfRun)?).min(MAX_BYTES_OF_RUN);
    let mut not_kept = Vec::new();
    for output in wanted.into_iter().filter(|it| !it.is_kept || it.files.is_some()) {
        output.is_kept = output.files.is_none() && bytes + output.size <= limit;
        if output.is_kept {
            bytes += output.size;
        } else {
            not_kept.push(output.clone());
        }
    }
    budget::record(data, &run.job, Purpose::EndOfRun, bytes)?;
    Ok(not_kept)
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
    pub(super) error: saved::Error,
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
        drop(Copies::new(shared, plan).start(None));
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

    /// Returns a channel that gets the result once the copies are durable. If some fail, they are
    /// tried again before the next start in the places of `run`.
    pub(super) fn start(self, run: Option<Arc<Run>>) -> oneshot::Receiver<Option<Failed>> {
        let (sender, finished) = oneshot::channel();
        let shared = Arc::clone(&self.shared);
        let copying = tokio::task::spawn_blocking(move || {
            let failed = self.make();
            if let Some(run) = run
                && failed.as_ref().is_some_and(|it| matches!(it.error, saved::Error::Io(_)))
            {
                self.shared.observed_runs.unsaved.add(&run, None);
            }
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
        let result =
            access_files(rights.as_ref(), || self.write(&logs)).map_err(saved::Error::Io).flatten();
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
    fn write(&self, logs: &Path) -> Result<(), saved::Error> {
        let kept = [logs.join(KEPT_DIR)];
        if self.plan.outputs.is_empty() {
            return Ok(muster_disk::remove_tree(&kept[0])?);
        }
        let directory = logs.join(format!("{KEPT_DIR}-{}", self.plan.generation));
        // After a power cut, a copy that was never synced may have its size and lack its content.
        if self.plan.boot.is_none() || self.plan.boot != boot() {
            muster_disk::remove_tree(&directory)?;
        }

        let mut staging = Staging::open(directory, &kept)?;
        let mut result = Ok(());
        for output in &self.plan.outputs {
            result = result.and(staging.add(&version_of(&self.plan.folder, output)));
        }
        if result.is_ok() {
            // The next run need not wait for the disk. After a failure, it waits for the ledger.
            self.shared.observed_runs.copying.change(|queue| {
                if let Some(own) = queue.iter_mut().find(|it| it.ticket == self.ticket) {
                    own.places.clear();
                }
            });
        }

        saved::sync(&logs.join(RECORD_FILE))?;
        staging.publish(&kept[0])?;
        result
    }
}

fn version_of(folder: &Path, output: &Output) -> Version {
    let name = decode(&output.path);
    let Output { size, modified_ns, .. } = *output;
    let place = Output::place_of(&name);
    Version { place, source: folder.join(name), size, modified_ns, link: link_text(output) }
}

/// Whether the directory of a run's copies has an output.
pub(super) fn has_copy(kept: &Path, output: &Output) -> bool {
    output.files.is_none() && version_of(kept, output).is_in(kept)
}

/// Returns what the copy of a link contains: the relative path to the copy of its target.
fn link_text(output: &Output) -> Option<PathBuf> {
    let target = Output::place_of(&decode(output.link.as_ref()?));
    let place = Output::place_of(&decode(&output.path));
    let directory = place.parent()?;
    let shared = directory.iter().zip(&target).take_while(|(a, b)| a == b).count();
    let up = directory.iter().skip(shared).map(|_| OsStr::new(".."));
    Some(up.chain(target.iter().skip(shared)).collect())
}
