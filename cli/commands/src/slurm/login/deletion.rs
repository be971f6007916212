//! Deletes a run of a Slurm job that has ended.
//!
//! Commands find a run only through the summaries, so it is removed from those, together with its
//! logs and the copies of its outputs. Its record and its code go with the job's last run.

use std::io;
use std::path::Path;

use muster_model::ErrorCode;
use muster_slurm::{JobDirectory, JobState, Queue};

use super::jobs::{Allocations, Found};
use super::names::{Name, Word};
use super::slurm_run::COPIES_FOLDER;
use crate::args::Global;
use crate::daemon::Endpoint;
use crate::exit::Failure;
use crate::node_paths::AGENT_DIRECTORY;
use crate::output::line;
use crate::slurm::accepts_connections;

/// The folders in which an agent has a directory for each job.
const FOLDERS_OF_RUNS: [&str; 2] = ["folders", "logs"];

/// Deletes the runs of `words`, which name their Slurm jobs. Deletes none if one job still runs.
pub(crate) fn delete(
    allocations: &Allocations,
    global: &Global,
    words: &[Word<'_>],
    ignores_missing: bool,
) -> Result<(), Failure> {
    let mut all = Vec::new();
    for word in words {
        let Name { name, job: Some((key, number)) } = word.name() else { continue };
        match allocations.in_job(&global.namespace, &name, key, number) {
            Ok(found) => all.push(found),
            Err(failure) if ignores_missing && failure.code() == Some(ErrorCode::NOT_FOUND) => {}
            Err(failure) => return Err(failure),
        }
    }

    let queue = Queue::of_user().map_err(|error| {
        let message = format!("nothing is deleted while it is unknown which jobs run: {error}");
        Failure::unreachable(ErrorCode::NO_COORDINATOR, message)
    })?;
    for found in &all {
        require_ended(found, &queue)?;
    }
    for found in &all {
        remove(found)?;
        line(format!("{} deleted", found.label()));
    }
    Ok(())
}

fn require_ended(found: &Found, queue: &Queue) -> Result<(), Failure> {
    let JobDirectory { path, key } = &found.job.directory;
    let job = key.job;
    let problem = match queue.state(job) {
        JobState::Running => format!("still runs; stop it with `scancel {job}` first"),
        JobState::Pending => format!("waits to run again; stop it with `scancel {job}` first"),
        JobState::Completing => "is still stopping; try again in a moment".to_owned(),
        // Another cluster may share the home.
        JobState::Ended if Endpoint::read(path).is_some_and(|it| accepts_connections(&it.grpc)) => {
            format!("is not in this cluster's queue, but its coordinator runs; use `scancel {job}`")
        }
        JobState::Ended => return Ok(()),
    };
    let message = format!("{} is not deleted: Slurm job {job} {problem}", found.label());
    Err(Failure::refused(ErrorCode::CONFLICT, message))
}

fn remove(found: &Found) -> io::Result<()> {
    let directory = &found.job.directory;
    // An earlier argument may have changed them.
    let Some(mut summaries) = directory.summaries()? else { return Ok(()) };
    let uid = &found.run.summary.uid;
    summaries.runs.retain(|other| other.summary.uid != *uid);
    remove_files(directory, uid)?;
    if summaries.runs.is_empty() {
        remove_tree(&directory.path)
    } else {
        directory.store_summaries(&summaries)
    }
}

fn remove_files(directory: &JobDirectory, uid: &str) -> io::Result<()> {
    let copies = directory.path.join(COPIES_FOLDER).join(uid);
    muster_disk::remove_tree(&copies)?;
    for node in directory.existing_nodes()? {
        for folder in FOLDERS_OF_RUNS {
            let runs = muster_disk::entries(&node.join(AGENT_DIRECTORY).join(folder))?;
            for run in runs.iter().filter(|entry| entry.file_name() == uid) {
                remove_tree(&run.path())?;
            }
        }
    }
    Ok(())
}

fn remove_tree(path: &Path) -> io::Result<()> {
    muster_disk::remove_tree(path).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot delete {}: {error}", path.display()))
    })
}
