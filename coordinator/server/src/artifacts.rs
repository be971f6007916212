//! Garbage collection of pipeline artifacts. Deletes the artifacts of runs that no longer exist,
//! and the least recently used ones when the size limit is exceeded. An artifact that an existing
//! run has reused from an earlier run is kept with that run.

mod bucket_rules;
mod claims;
mod existing;
mod transfers;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use muster_disk::{Cache, Durability, Entry, write_atomic};
use muster_driver::{Driver, DriverError};
use muster_kinds::pipelines::{RUNS, RunStatus};
use muster_kinds::{ResourceStatus, UnreadableStatus, timestamp};
use muster_model::{Timestamp, Uid};
use muster_state::State;
use tracing::{info, warn};

use crate::backup::KnownRuns;

pub(crate) use bucket_rules::BucketRules;
pub(crate) use claims::sweep_claims;
pub(crate) use existing::{all_exist, is_complete};
pub(crate) use transfers::copy_from_node;
pub(crate) use transfers::locate_inputs;

/// How often the leader scans the artifact root.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// Sizes are expensive to compute, so the limit is enforced only once in this many scans.
const SCANS_PER_SIZE_CHECK: u32 = 30;
/// A file in the root that holds the cluster's uid, so that no other cluster deletes
/// artifacts there.
const OWNER_FILE: &str = ".muster";
/// A file in the data directory with each path that the default root has had.
const ROOTS_FILE: &str = "artifact-roots";

/// The location and size limit of the artifact store.
#[derive(Debug, Clone)]
pub(crate) struct Artifacts {
    pub(crate) root: PathBuf,
    pub(crate) limit: Option<u64>,
    pub(crate) cluster: String,
}

/// The output folder of one step.
#[derive(Debug, PartialEq, Eq)]
struct StepOutput {
    run: Uid,
    folder: PathBuf,
}

/// The time of last use of each run's outputs, or `None` if they are still in use.
type LastUseByRun = BTreeMap<Uid, Option<Timestamp>>;

/// The time of last use of each step's folder, or `None` if it is still in use. The key is the id
/// of the step, which stays the same when the root is moved.
type LastUseByStep = BTreeMap<String, Option<Timestamp>>;

/// Returns the paths that the default root had before the data directory was moved, and records
/// the present one.
pub(crate) fn former_roots(data: &Path, root: &str) -> Vec<String> {
    let file = data.join(ROOTS_FILE);
    let recorded = match muster_disk::read_text_optional(&file) {
        Ok(recorded) => recorded.unwrap_or_default(),
        Err(error) => {
            // Writing the file would lose the paths for good.
            warn!(%error, "artifacts from before a move of the data directory will not be found");
            return Vec::new();
        }
    };

    if recorded.lines().all(|line| line != root) {
        let text = format!("{recorded}{root}\n");
        if let Err(error) = write_atomic(&file, text.as_bytes(), Durability::Synced) {
            warn!(file = %file.display(), %error, "cannot record the root of the artifacts");
        }
    }
    recorded.lines().filter(|line| *line != root).map(str::to_owned).collect()
}

impl Artifacts {
    /// Collects garbage whenever this member is the leader and can access the root.
    pub(crate) async fn collect_garbage(self, driver: Driver) -> Result<Infallible, DriverError> {
        let mut ticks = tokio::time::interval(SCAN_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut scans = 0;
        let mut warned = false;
        let mut warned_of_status = false;
        let mut known = KnownRuns::default();
        loop {
            ticks.tick().await;
            driver.leads().await?;
            let artifacts = self.clone();
            let scan = tokio::task::spawn_blocking(move || {
                artifacts.claim_root().and_then(|ours| Ok((ours, artifacts.step_outputs()?)))
            });
            let (is_ours, outputs) = match scan.await.map_err(|_| DriverError::Stopping)? {
                Ok(scan) => scan,
                Err(error) => {
                    if !std::mem::replace(&mut warned, true) {
                        warn!(root = %self.root.display(), %error, "cannot clean up artifacts");
                    }
                    continue;
                }
            };

            if !is_ours {
                if !std::mem::replace(&mut warned, true) {
                    warn!(root = %self.root.display(), "artifacts are not cleaned up, because the \
                        root belongs to another cluster");
                }
                continue;
            }

            // Read the state after listing the folders, so that a run missing from it has really
            // been deleted.
            let Ok(state) = driver.snapshot().await else { continue };
            known.observe(&state);
            let is_accounted_for =
                |run: &Uid| state.object_by_uid(run).is_some() || known.was_deleted(&state, run);
            let outputs = outputs.into_iter().filter(|output| is_accounted_for(&output.run));
            let outputs = outputs.collect();

            let limit = if scans % SCANS_PER_SIZE_CHECK == 0 { self.limit } else { None };
            scans += 1;
            let work = move || clean(&state, outputs, limit);
            let cleaned =
                tokio::task::spawn_blocking(work).await.map_err(|_| DriverError::Stopping)?;
            if let Err(error) = &cleaned
                && !warned_of_status
            {
                warn!(root = %self.root.display(), %error, "artifacts are not cleaned up");
            }
            warned_of_status = cleaned.is_err();
        }
    }

    /// Returns whether the root belongs to this cluster, and claims it if it has no owner yet.
    fn claim_root(&self) -> io::Result<bool> {
        match fs::read_to_string(self.root.join(OWNER_FILE)) {
            Ok(name) => Ok(name == self.cluster),
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.root.is_dir() => {
                fs::write(self.root.join(OWNER_FILE), &self.cluster).map(|()| true)
            }
            // The root does not exist yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Lists the output folders of all steps: `PIPELINE/RUN/TASK/STEP` below the root.
    fn step_outputs(&self) -> io::Result<Vec<StepOutput>> {
        let mut outputs = Vec::new();
        for pipeline in folders(&self.root)? {
            for run in folders(&pipeline)? {
                let name = run.file_name().unwrap_or_default().to_string_lossy().into_owned();
                if uuid::Uuid::try_parse(&name).is_err() {
                    continue;
                }
                for task in folders(&run)? {
                    let steps = folders(&task)?.into_iter();
                    outputs
                        .extend(steps.map(|folder| StepOutput { run: Uid(name.clone()), folder }));
                }
            }
        }
        Ok(outputs)
    }
}

fn folders(parent: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(parent) {
        // A folder may belong to the account of a job.
        Err(error)
            if [io::ErrorKind::NotFound, io::ErrorKind::PermissionDenied]
                .contains(&error.kind()) =>
        {
            return Ok(Vec::new());
        }
        entries => entries?,
    };
    let folders =
        entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Ok(folders.map(|entry| entry.path()).collect())
}

/// Deletes unreferenced outputs, then evicts the least recently used ones until the rest fit
/// in `limit`.
fn clean(
    state: &State,
    outputs: Vec<StepOutput>,
    limit: Option<u64>,
) -> Result<(), UnreadableStatus> {
    let (runs, reused) = last_uses(state)?;
    let mut kept = Vec::new();
    for StepOutput { run, folder } in outputs {
        let step = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let used = [runs.get(&run), reused.get(&step)].into_iter().flatten().max_by_key(|used| {
            // A folder that is in use counts as the most recently used.
            used.map_or(u64::MAX, |at| at.0)
        });
        match used {
            Some(used) => kept.push((*used, folder)),
            None => delete(&folder, "its run was deleted"),
        }
    }
    let Some(limit) = limit else { return Ok(()) };
    let entries = kept.into_iter().map(|(used, folder)| Entry {
        size: muster_disk::usage(&folder),
        id: folder.to_string_lossy().into_owned(),
        last_used: UNIX_EPOCH + Duration::from_millis(used.map_or(0, |at| at.0)),
        is_held: used.is_none(),
    });
    if let Err(error) = muster_disk::shrink(&StepFolders(entries.collect()), limit) {
        warn!(%error, "cannot keep the artifacts within --artifact-limit");
    }
    Ok(())
}

/// The output folders of steps as they were measured. The id of an entry is its path.
struct StepFolders(Vec<Entry>);

impl StepFolders {
    fn existing(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter().filter(|entry| Path::new(&entry.id).exists())
    }
}

impl Cache for StepFolders {
    fn usage(&self) -> u64 {
        self.existing().map(|entry| entry.size).sum()
    }

    fn entries(&self) -> io::Result<Vec<Entry>> {
        Ok(self.existing().cloned().collect())
    }

    fn evict(&self, ids: &[String]) -> io::Result<()> {
        for folder in ids {
            delete(Path::new(folder), "there are more artifacts than --artifact-limit allows");
        }
        Ok(())
    }
}

/// Returns the time of last use of each run's outputs, and of each folder that a run has reused
/// from another run.
fn last_uses(state: &State) -> Result<(LastUseByRun, LastUseByStep), UnreadableStatus> {
    let mut runs = BTreeMap::new();
    let mut reused = LastUseByStep::new();
    for (key, run) in state.objects_of(RUNS) {
        let status = RunStatus::read(key, run.status.as_deref())?;
        let ended = if status.state.is_final() { timestamp(&status.completion_time) } else { None };
        runs.insert(run.uid.clone(), ended);
        for result in status.cached.values() {
            let used = reused.entry(result.step.clone()).or_insert(ended);
            *used = used.and_then(|used| Some(used.max(ended?)));
        }
    }
    Ok((runs, reused))
}

/// Removes `ROOT/PIPELINE/RUN/TASK/STEP`, unless a job has replaced a folder above it by a link
/// since the scan.
fn remove_step_folder(folder: &Path) -> io::Result<()> {
    let (Some(name), Some(task), Some(root)) =
        (folder.file_name(), folder.parent(), folder.ancestors().nth(4))
    else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let expected = fs::canonicalize(root)?.join(task.strip_prefix(root).map_err(io::Error::other)?);
    // The trailing dot keeps a FIFO from blocking the call.
    let opened = fs::File::open(task.join("."))?;
    let pinned = PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()));
    if fs::read_link(&pinned)? != expected {
        return Err(io::Error::other("a folder above it has become a link"));
    }
    fs::remove_dir_all(pinned.join(name))
}

fn delete(folder: &Path, reason: &str) {
    match remove_step_folder(folder) {
        Ok(()) => info!(folder = %folder.display(), reason, "deleted artifacts"),
        Err(error) => warn!(folder = %folder.display(), %error, "cannot delete artifacts"),
    }
    // Remove the folders of the task, run and pipeline if they are now empty.
    for parent in folder.ancestors().skip(1).take(3) {
        if fs::remove_dir(parent).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_folder_is_not_removed_through_a_link() {
        let root = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let run = root.path().join("pipeline/run");
        fs::create_dir_all(run.join("task/step")).unwrap();
        fs::create_dir(other.path().join("step")).unwrap();
        std::os::unix::fs::symlink(other.path(), run.join("linked")).unwrap();

        assert!(remove_step_folder(&run.join("linked/step")).is_err());
        assert!(other.path().join("step").exists());
        remove_step_folder(&run.join("task/step")).unwrap();
        assert!(!run.join("task/step").exists());
    }
}
