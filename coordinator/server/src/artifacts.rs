//! Deletes artifacts of pipelines that nobody needs: those of runs that are gone, and beyond the limit those that were used least
//! recently. What a run that is there has taken from an earlier one stays with it.

mod existing;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use muster_disk::{Cache, Entry};
use muster_driver::{Driver, DriverError};
use muster_kinds::pipeline::{RUNS, RunStatus, state};
use muster_kinds::timestamp;
use muster_model::{Timestamp, Uid};
use muster_pipelines::local_path;
use muster_state::State;
use tracing::{info, warn};

pub(crate) use existing::are_there;

/// How often the leader looks.
const LOOK: Duration = Duration::from_secs(10);
/// Of those looks, so many go by between two that add up sizes.
const SIZES: u32 = 30;
/// Has the cluster's name, so that no other one cleans up here.
const MARK: &str = ".muster";

/// Where artifacts go, and how many may be there.
#[derive(Debug, Clone)]
pub(crate) struct Artifacts {
    pub(crate) root: PathBuf,
    pub(crate) limit: Option<u64>,
    pub(crate) cluster: String,
}

/// What a step has made.
#[derive(Debug, PartialEq, Eq)]
struct Made {
    run: Uid,
    folder: PathBuf,
}

/// Folders by when they were used last; `None`: they are in use.
type Uses = BTreeMap<PathBuf, Option<Timestamp>>;

impl Artifacts {
    /// Cleans up as long as this member leads and sees the folder.
    pub(crate) async fn keep(self, driver: Driver) -> Result<Infallible, DriverError> {
        let mut ticks = tokio::time::interval(LOOK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut looks, mut warned) = (0, false);
        loop {
            ticks.tick().await;
            driver.leads().await?;
            let here = self.clone();
            let found = tokio::task::spawn_blocking(move || {
                here.is_ours().and_then(|ours| Ok((ours, here.made()?)))
            });
            let (is_ours, made) = match found.await.map_err(|_| DriverError::Stopping)? {
                Ok(found) => found,
                Err(error) => {
                    if !std::mem::replace(&mut warned, true) {
                        warn!(root = %self.root.display(), %error, "artifacts cannot be cleaned up");
                    }
                    continue;
                }
            };
            if !is_ours {
                if !std::mem::replace(&mut warned, true) {
                    warn!(root = %self.root.display(), "artifacts are not cleaned up: another cluster has them there, too");
                }
                continue;
            }
            // Read after the folders were listed: whose run is not there now has none.
            let Ok(state) = driver.snapshot().await else { continue };
            let limit = self.limit.filter(|_| looks % SIZES == 0);
            looks += 1;
            let work = move || clean(&state, made, limit);
            tokio::task::spawn_blocking(work).await.map_err(|_| DriverError::Stopping)?;
        }
    }

    /// Whether no other cluster has its artifacts here.
    fn is_ours(&self) -> io::Result<bool> {
        match fs::read_to_string(self.root.join(MARK)) {
            Ok(name) => Ok(name == self.cluster),
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.root.is_dir() => {
                fs::write(self.root.join(MARK), &self.cluster).map(|()| true)
            }
            // Nothing was made yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// What steps have made: `PIPELINE/RUN/TASK/STEP` below the root.
    fn made(&self) -> io::Result<Vec<Made>> {
        let mut made = Vec::new();
        for pipeline in folders(&self.root)? {
            for run in folders(&pipeline)? {
                let name = run.file_name().unwrap_or_default().to_string_lossy().into_owned();
                if uuid::Uuid::try_parse(&name).is_err() {
                    continue;
                }
                for task in folders(&run)? {
                    let steps = folders(&task)?.into_iter();
                    made.extend(steps.map(|folder| Made { run: Uid(name.clone()), folder }));
                }
            }
        }
        Ok(made)
    }
}

fn folders(of: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(of) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let folders =
        entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Ok(folders.map(|entry| entry.path()).collect())
}

/// Deletes what is needed no more, and then what is too much.
fn clean(state: &State, made: Vec<Made>, limit: Option<u64>) {
    let (runs, taken) = uses(state);
    let mut kept = Vec::new();
    for Made { run, folder } in made {
        let used = [runs.get(&run), taken.get(&folder)].into_iter().flatten().max_by_key(|used| {
            // What is in use counts as used last.
            used.map_or(u64::MAX, |at| at.0)
        });
        match used {
            Some(used) => kept.push((*used, folder)),
            None => delete(&folder, "its run is gone"),
        }
    }
    let Some(limit) = limit else { return };
    let entries = kept.into_iter().map(|(used, folder)| Entry {
        size: muster_disk::usage(&folder),
        id: folder.to_string_lossy().into_owned(),
        last_used: UNIX_EPOCH + Duration::from_millis(used.map_or(0, |at| at.0)),
        is_held: used.is_none(),
    });
    if let Err(error) = muster_disk::shrink(&StepFolders(entries.collect()), limit) {
        warn!(%error, "cannot keep the artifacts within --artifact-limit");
    }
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

/// When the results of each run, and each folder that one has taken from another, were used last.
fn uses(state: &State) -> (BTreeMap<Uid, Option<Timestamp>>, Uses) {
    let (mut runs, mut taken) = (BTreeMap::new(), Uses::new());
    for (_, run) in state.objects_of(RUNS) {
        let status = RunStatus::read(run.status.as_deref());
        let ended = timestamp(&status.completion_time).filter(|_| state::is_final(&status.state));
        runs.insert(run.uid.clone(), ended);
        for result in status.cached.values() {
            let used = taken.entry(local_path(&result.folder).into()).or_insert(ended);
            *used = used.and_then(|used| Some(used.max(ended?)));
        }
    }
    (runs, taken)
}

fn delete(folder: &Path, why: &str) {
    match fs::remove_dir_all(folder) {
        Ok(()) => info!(folder = %folder.display(), why, "deleted artifacts"),
        Err(error) => warn!(folder = %folder.display(), %error, "artifacts cannot be deleted"),
    }
    // The folders of its task, run and pipeline, if nothing else is in them.
    for above in folder.ancestors().skip(1).take(3) {
        if fs::remove_dir(above).is_err() {
            return;
        }
    }
}
