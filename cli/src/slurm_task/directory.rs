//! Keeps the directory of a Slurm job readable from other machines, and small after the job.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use muster_commands::slurm::messages::JOIN_TOKEN_FILE;
use muster_coordinator::Overview;
use muster_model::run_summary::RunPhase;
use muster_slurm::{JobDirectory, JobRun, JobState, Queue, Summaries};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::warn;

/// The shortest time between two looks at the state.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest time between two writes if only metrics have changed. The home is a shared disk.
const METRICS_INTERVAL: Duration = Duration::from_secs(10);

/// How often the removal of a directory is tried, because other nodes may still write to it.
const REMOVAL_ATTEMPTS: usize = 20;

/// What the daemons create again when they start, in any of their data directories.
const RECREATED: [&str; 13] = [
    JOIN_TOKEN_FILE,
    "agent/lock",
    "agent/modules",
    "agent/warm",
    "agent/caches.json",
    "coordinator/caches.json",
    "coordinator/log/LOCK",
    "agent-process.json",
    "artifact-roots",
    "gateway-port",
    "host.json",
    "runs/routine.json",
    "web.key",
];
/// The directories in which the daemons reserve space for their next atomic writes.
const WITH_RESERVES: [&str; 4] = ["", "agent", "agent/trust", "trust"];

/// Replaces the job's summaries whenever its runs change, until it is dropped.
pub(super) async fn keep_summaries(directory: &JobDirectory, mut overview: Overview) -> ! {
    let mut written: Option<(Summaries, Instant)> = None;
    loop {
        let mut next = Instant::now() + Summaries::REFRESH_INTERVAL;
        match summarize(&overview) {
            Ok(current) => {
                let due = written.as_ref().map(|(last, at)| *at + write_delay(last, &current));
                match due.filter(|due| *due > Instant::now()) {
                    Some(due) => next = due,
                    None => {
                        store(directory, &current);
                        written = Some((current, Instant::now()));
                    }
                }
            }
            Err(error) => warn!(%error, "the runs cannot be listed for the login node"),
        }
        sleep(CHECK_INTERVAL).await;
        let _ = timeout_at(next, overview.changed()).await;
    }
}

fn write_delay(last: &Summaries, current: &Summaries) -> Duration {
    fn phases(summaries: &Summaries) -> Vec<(&str, RunPhase)> {
        summaries.runs.iter().map(|run| (&*run.summary.uid, run.summary.phase)).collect()
    }
    if phases(last) != phases(current) {
        Duration::ZERO
    } else if last.runs != current.runs {
        METRICS_INTERVAL
    } else {
        Summaries::REFRESH_INTERVAL
    }
}

fn summarize(overview: &Overview) -> io::Result<Summaries> {
    let runs = overview.runs()?.into_iter();
    let runs =
        runs.map(|(namespace, summary)| JobRun { namespace: namespace.to_string(), summary });
    Ok(Summaries::new(runs.collect()))
}

/// Writes on the calling thread, so that no write can follow the last one of [`finish`].
fn store(directory: &JobDirectory, summaries: &Summaries) {
    if let Err(error) = directory.store_summaries(summaries) {
        warn!(%error, "the runs cannot be recorded for the login node");
    }
}

/// Records the last summaries, and removes what neither a reader nor a later attempt needs. The
/// coordinator must have stopped, and [`keep_summaries`] with it.
pub(super) fn finish(directory: &JobDirectory, overview: &Overview) {
    let stored = summarize(overview).and_then(|mut summaries| {
        summaries.interrupt();
        directory.store_summaries(&summaries)?;
        Ok(summaries)
    });
    match stored {
        Ok(summaries) if summaries.runs.is_empty() => match remove_if_unused(directory) {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => warn!(%error, "the directory of the job cannot be removed"),
        },
        Ok(_) => {}
        Err(error) => warn!(%error, "the runs cannot be recorded for the login node"),
    }

    if let Err(error) = muster_coordinator::shrink(&directory.path) {
        warn!(%error, "the log of the coordinator cannot be compacted");
    }
    let trimmed = directory.existing_nodes().and_then(|nodes| {
        nodes.iter().chain([&directory.path]).try_for_each(|data| remove_recreated(data))
    });
    if let Err(error) = trimmed {
        warn!(%error, "temporary files of the daemons cannot be removed");
    }
}

/// Removes the directory of a job without runs, unless it has the files of a replaced run. Returns
/// whether it did.
fn remove_if_unused(directory: &JobDirectory) -> io::Result<bool> {
    for namespace in muster_disk::entries(&directory.path.join("runs"))? {
        if namespace.file_type()?.is_dir() {
            let names = muster_disk::entries(&namespace.path())?;
            if names.iter().any(|name| name.path().join("files").exists()) {
                return Ok(false);
            }
        }
    }
    // During the grace time of a preemption, the script goes on, and its commands must find that
    // the attempt is over. A later attempt needs nothing from a directory without runs.
    let queue = Queue::of_user().map_err(io::Error::other)?;
    if directory.key.task.is_none() && queue.state(directory.key.job) == JobState::Running {
        return Ok(false);
    }

    let mut attempts = 1;
    loop {
        match remove_while_open(directory) {
            Err(_) if attempts < REMOVAL_ATTEMPTS => std::thread::park_timeout(CHECK_INTERVAL),
            removed => return removed.map(|()| true),
        }
        attempts += 1;
    }
}

/// Removes a directory whose files the daemons and `srun` still have open.
///
/// NFS and FUSE keep such a file under a hidden name until it is closed, which would leave the
/// directory behind. So each file is first moved out of it.
fn remove_while_open(directory: &JobDirectory) -> io::Result<()> {
    let mut outside = directory.path.clone().into_os_string();
    outside.push(".removed");
    // `remove_tree` reports what stays because it cannot be read.
    for entry in muster_disk::walk_inside(&directory.path).flatten() {
        if !entry.metadata.is_dir() && fs::rename(entry.path, &outside).is_ok() {
            fs::remove_file(&outside)?;
        }
    }
    muster_disk::remove_tree(&directory.path)
}

fn remove_recreated(data: &Path) -> io::Result<()> {
    let mut paths = Vec::from(RECREATED.map(|path| data.join(path)));
    for folder in WITH_RESERVES {
        let files = muster_disk::entries(&data.join(folder))?.into_iter().map(|entry| entry.path());
        paths.extend(files.filter(|file| {
            file.extension().is_some_and(|extension| extension == "spare" || extension == "removed")
        }));
    }
    for path in paths {
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        muster_disk::optional(&path, removed)?;
    }
    Ok(())
}
