//! The daemon of the default data directory, which a Slurm job starts for what is stored there.
//!
//! File locks may hold only within a machine, so they do not keep the jobs on two nodes from
//! writing one log. The daemon's endpoint names its Slurm job, and Slurm says whether that runs.

use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::{Duration, Instant};
use std::{fs, io};

use muster_model::ErrorCode;
use muster_slurm::{JobId, JobState, Queue, current_job, is_ignored, variables};

use crate::args::Global;
use crate::connect::{active_login, connect_or_start, data_dir, default_data_dir};
use crate::daemon::{Endpoint, handover, host};
use crate::exit::Failure;
use crate::output::print_message;

/// The directory that exists while a Slurm job starts the daemon. Unlike a lock, its creation is
/// exclusive on every shared file system.
const START_MARKER: &str = "starting";
/// After this time, the marker counts as that of a command that was killed.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn applies(global: &Global) -> bool {
    global.data_dir.is_none() && global.server.is_none() && !is_ignored()
}

fn is_in_job(global: &Global) -> bool {
    applies(global) && current_job().is_some()
}

/// In a Slurm job, asks an idle daemon on the login node for the directory.
pub(crate) fn request_directory(global: &Global) -> Result<(), Failure> {
    static REQUEST: Once = Once::new();
    if is_in_job(global) {
        let data = default_data_dir()?;
        REQUEST.call_once(|| handover::request(&data));
    }
    Ok(())
}

/// Whether a daemon must not offer the machine's GPUs, because they belong to other Slurm jobs.
pub(crate) fn has_no_gpus(global: &Global) -> bool {
    is_in_job(global) && !variables::has_named_gpus()
}

/// In a Slurm job, starts the daemon for work that has to run in the job's allocation. Refuses the
/// daemon of another job.
pub(crate) fn start_for_work(global: &Global) -> Result<(), Failure> {
    if !is_in_job(global) || active_login(global)?.is_some() {
        return Ok(());
    }
    connect_or_start(global)?;
    let data = data_dir(global)?;
    let daemon = host::require_local(&data).ok().and_then(|()| Endpoint::find_running(&data));
    daemon.as_ref().and_then(other_job).map_or(Ok(()), |job| Err(in_use(&data, job)))
}

fn other_job(endpoint: &Endpoint) -> Option<JobId> {
    endpoint.slurm_job.filter(|job| Some(*job) != current_job())
}

fn in_use(data: &Path, job: JobId) -> Failure {
    let message = format!(
        "this command needs the daemon of {}, but that runs in the Slurm job {job}, with that \
         job's CPUs and GPUs; wait for that job, as with `sbatch --dependency=afterany:{job}`, or \
         set another --data-dir",
        data.display()
    );
    Failure::unreachable(ErrorCode::DAEMON_START_FAILED, message)
}

/// The right to start a daemon. Other Slurm jobs wait until it is dropped.
#[derive(Debug)]
pub(crate) struct StartPermit {
    marker: Option<PathBuf>,
}

impl StartPermit {
    /// Refuses a directory whose daemon belongs to a Slurm job that runs on another machine.
    pub(crate) fn acquire(global: &Global, data: &Path) -> Result<Self, Failure> {
        let marker = is_in_job(global).then(|| create_marker(data)).transpose()?;
        let permit = Self { marker };
        if !applies(global) || host::other_name(data).is_none() {
            return Ok(permit);
        }
        let Some(job) = Endpoint::read(data).as_ref().and_then(other_job) else {
            return Ok(permit);
        };
        match Queue::of_user().map(|queue| queue.state(job)) {
            Ok(JobState::Running) => Err(in_use(data, job)),
            Ok(_) => Ok(permit),
            // A machine that only shares the home may not have Slurm's commands.
            Err(error) => {
                print_message(format!(
                    "warning: Slurm job {job}, which last ran the daemon of {}, counts as ended: \
                     {error}",
                    data.display()
                ));
                Ok(permit)
            }
        }
    }
}

fn create_marker(data: &Path) -> io::Result<PathBuf> {
    let marker = data.join(START_MARKER);
    let started = Instant::now();
    loop {
        match fs::create_dir(&marker) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            Err(_) if started.elapsed() < START_TIMEOUT => std::thread::park_timeout(POLL_INTERVAL),
            _ => return Ok(marker),
        }
    }
}

impl Drop for StartPermit {
    fn drop(&mut self) {
        if let Some(marker) = &self.marker {
            // One that is left only delays the next start.
            let _ = fs::remove_dir(marker);
        }
    }
}
