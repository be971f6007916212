//! Starts the daemons of a Slurm job, and waits until all of its nodes have connected.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use muster_slurm::{
    Allocation, Attempt, GpuOwner, GpusPerNode, JobDetails, Stage, step, variables,
};
use rustix::fs::{CWD, Mode, mkfifoat};

use super::messages::{FromTask, ToTasks};
use super::session::{LOCK_FILE, Session};
use super::{ALL_GPUS_ARGUMENT, DIRECT_ARGUMENT, TASK_COMMAND, not_started};
use crate::daemon::{Endpoint, host, last_lines, make_private};
use crate::exit::Failure;
use crate::output::{Spinner, print_message};

/// The messages of `srun`.
const LOG_FILE: &str = "step.log";
/// How long the step may take to start, also behind a busy controller or a node's prolog.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Why the daemons have not started.
enum StartError {
    /// `srun` is missing or has refused, so that no task has run.
    NoStep(String),
    Other(Failure),
}

impl<E: Into<Failure>> From<E> for StartError {
    fn from(error: E) -> Self {
        Self::Other(error.into())
    }
}

/// Starts the daemons. The caller holds the directory's lock.
pub(super) fn start(session: &Session) -> Result<Endpoint, Failure> {
    let allocation = &session.allocation;
    let _spinner = Spinner::start(&format!("starting Muster on {}", allocation.node_list));
    let details = allocation.details().inspect_err(|error| {
        print_message(format!(
            "warning: Slurm's time limit is unknown, so a run is only saved when Slurm signals the \
             job: {error}"
        ));
    });
    let details = details.ok();
    let gpus = gpus_per_node(allocation, details.as_ref())?;
    begin_attempt(session, details.clone())?;

    let owner = match &details {
        _ if gpus > 0 || variables::has_named_gpus() => GpuOwner::Slurm,
        // Hiding the GPUs is safe, and comes with a warning.
        Some(details) => details.gpu_owner().unwrap_or(GpuOwner::Unknown),
        None => GpuOwner::Unknown,
    };
    let program = std::env::current_exe()?;
    let directly = || launch(session, Command::new(&program), Some(DIRECT_ARGUMENT), owner);
    let started = if allocation.key.task.is_some() {
        directly()
    } else {
        let others = details.map(|details| details.other_resources).unwrap_or_default();
        let srun = step::command(allocation.nodes, gpus, &others, program.as_os_str());
        match launch(session, srun, None, owner) {
            Err(StartError::NoStep(reason)) if allocation.nodes == 1 && allocation.is_on_node => {
                print_message(format!(
                    "warning: Muster starts without srun, so a run is not saved when Slurm \
                     preempts or cancels the job: {}",
                    reason.trim_end()
                ));
                directly()
            }
            started => started,
        }
    };
    started.map_err(|error| match error {
        StartError::NoStep(reason) => not_started(reason.trim_end()),
        StartError::Other(failure) => failure,
    })
}

/// Whether a recorded attempt belongs to this job, and not to an earlier one with its id.
fn is_own(recorded: &Attempt, allocation: &Allocation, details: Option<&JobDetails>) -> bool {
    if recorded.restarts != allocation.restarts {
        return recorded.restarts < allocation.restarts;
    }
    match recorded.details.as_ref().zip(details) {
        Some((recorded, current)) => recorded.start == current.start,
        None => recorded.host == host::own_name(),
    }
}

fn gpus_per_node(allocation: &Allocation, details: Option<&JobDetails>) -> Result<u32, Failure> {
    match details.map(|details| details.gpus) {
        Some(GpusPerNode::Equal(count)) => Ok(count),
        Some(GpusPerNode::Unequal { fewest, most }) if allocation.key.task.is_none() => {
            Err(not_started(format!(
                "its nodes have from {fewest} to {most} GPUs, and all need the same number; ask \
                 for them with --gpus-per-node"
            )))
        }
        _ => Ok(variables::gpus_on_node().unwrap_or(0)),
    }
}

/// Records the current attempt in the job's directory.
fn begin_attempt(session: &Session, details: Option<JobDetails>) -> Result<(), Failure> {
    let Session { allocation, directory, .. } = session;
    let host = host::own_name();
    let mut stage = Stage::Starting;
    let mut is_announced = false;
    match directory.attempt()? {
        Some(recorded) if !is_own(&recorded, allocation, details.as_ref()) => set_aside(session)?,
        Some(recorded) if recorded.restarts == allocation.restarts => {
            if recorded.host != host {
                return Err(not_started(format!(
                    "its daemons were started on {}; run the command there",
                    recorded.host
                )));
            }
            if recorded.stage != Stage::Starting {
                stage = Stage::Running;
            }
            is_announced = recorded.is_announced;
        }
        _ => {}
    }

    let Allocation { cluster, restarts, nodes, node_list, .. } = allocation.clone();
    let attempt =
        Attempt { cluster, restarts, host, nodes, node_list, details, stage, is_announced };
    directory.record(&attempt)?;
    Ok(())
}

/// Moves the files of an earlier job with the same id into a folder of their own.
fn set_aside(session: &Session) -> Result<(), Failure> {
    let path = &session.directory.path;
    let mut target = path.clone().into_os_string();
    target.push(format!(".before-{}", jiff::Timestamp::now().as_second()));
    let target = PathBuf::from(target);
    make_private(&target)?;
    for entry in muster_disk::entries(path)? {
        if entry.file_name() != LOCK_FILE {
            fs::rename(entry.path(), target.join(entry.file_name()))?;
        }
    }
    print_message(format!(
        "an earlier Slurm job had the same id; its data is now in {}",
        target.display()
    ));
    Ok(())
}

/// Runs the tasks with `command`, which ends with the path of this program.
fn launch(
    session: &Session,
    mut command: Command,
    option: Option<&str>,
    gpu_owner: GpuOwner,
) -> Result<Endpoint, StartError> {
    let path = &session.directory.path;
    let input = session.input_path();
    muster_disk::optional(&input, fs::remove_file(&input))?;
    mkfifoat(CWD, &input, Mode::RUSR | Mode::WUSR).map_err(io::Error::from)?;
    // A reader that can also write never sees the end of its input.
    let input = File::options().read(true).write(true).open(&input)?;
    let log = path.join(LOG_FILE);
    let (output, writer) = io::pipe()?;

    command.arg(TASK_COMMAND).arg(path).args(option);
    command.args((gpu_owner == GpuOwner::Job).then_some(ALL_GPUS_ARGUMENT));
    // In a group of its own, so that Ctrl-C does not reach it.
    command.process_group(0).stdin(input).stdout(writer).stderr(Stdio::from(File::create(&log)?));
    let program = command.get_program().display().to_string();
    let mut child = command
        .spawn()
        .map_err(|error| StartError::NoStep(format!("`{program}` cannot be run: {error}")))?;
    // It holds this process's ends of both pipes.
    drop(command);

    match wait_for_nodes(session, output, gpu_owner) {
        Ok(true) => {
            if let Err(error) = step::detach(child.id()) {
                print_message(format!(
                    "warning: the job may leave temporary files in {}: {error}",
                    path.display()
                ));
            }
            Ok(Endpoint::read(path).ok_or_else(|| not_started("it has no endpoint"))?)
        }
        Ok(false) => {
            let status = child.wait()?;
            let lines = last_lines(&log, 0);
            Err(StartError::NoStep(format!("`{program}` has ended with {status}\n{lines}")))
        }
        Err(failure) => {
            // It may have ended already. Slurm kills the tasks of an `srun` that is killed.
            let _ = child.kill();
            Err(StartError::Other(failure.map(|text| format!("{text}\n{}", last_lines(&log, 0)))))
        }
    }
}

/// Introduces the tasks to their coordinator. Returns whether all have connected before their
/// output ended. A node's recorded state may be that of an earlier attempt, and does not count.
fn wait_for_nodes(
    session: &Session,
    output: io::PipeReader,
    gpu_owner: GpuOwner,
) -> Result<bool, Failure> {
    let (sender, messages) = mpsc::channel();
    std::thread::spawn(move || {
        // A site's prolog may print other lines.
        let lines = BufReader::new(output).split(b'\n').map_while(Result::ok);
        for message in lines.filter_map(|line| serde_json::from_slice::<FromTask>(&line).ok()) {
            // The pipe stays open for a step that reports a failure later.
            let _ = sender.send(message);
        }
    });

    let deadline = Instant::now() + START_TIMEOUT;
    let mut missing = session.allocation.nodes;
    let mut must_warn = gpu_owner == GpuOwner::Unknown;
    while missing > 0 {
        match messages.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(FromTask::Listening { coordinator }) => {
                session.send(&ToTasks::Join { coordinator })?;
            }
            Ok(FromTask::Connected) => missing -= 1,
            Ok(FromTask::HiddenGpus) => {
                if std::mem::take(&mut must_warn) {
                    print_message(
                        "warning: the GPUs of the job's nodes are hidden, because Slurm has not \
                         allocated them and other jobs may share the nodes; ask for whole nodes \
                         with --exclusive, or select GPUs by exporting CUDA_VISIBLE_DEVICES",
                    );
                }
            }
            Ok(FromTask::Failed { message }) => return Err(not_started(message)),
            Err(RecvTimeoutError::Disconnected) => return Ok(false),
            Err(RecvTimeoutError::Timeout) => {
                return Err(not_started(format!(
                    "{missing} of its nodes have not connected within {} s; see daemon.log in the \
                     nodes' folders in {}",
                    START_TIMEOUT.as_secs(),
                    session.directory.path.display()
                )));
            }
        }
    }
    Ok(true)
}
