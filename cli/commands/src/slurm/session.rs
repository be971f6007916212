//! A command's use of its Slurm job's daemons.

use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use muster_disk::ignore_slurm_logs;
use muster_folders::Digest;
use muster_launch::batch_script::BatchScript;
use muster_slurm::{Allocation, Attempt, JobDirectory, Stage, variables};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::messages::{self, ToTasks};
use super::{not_started, start};
use crate::connect::default_data_dir;
use crate::daemon::{Endpoint, make_private};
use crate::exit::{EXIT_JOB_FAILED, Failure};
use crate::output::print_message;

/// The pipe to the standard input of the step. It has a reader as long as the step runs.
const INPUT_FILE: &str = "step.in";
/// The file whose lock orders the commands of a script, which all run on one machine.
pub(super) const LOCK_FILE: &str = "commands.lock";
/// How long a step may take to save its runs and end.
const END_TIMEOUT: Duration = Duration::from_secs(600);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The allocation of a command, and the variables of its script.
pub(crate) struct Session {
    pub(crate) allocation: Allocation,
    pub(crate) directory: JobDirectory,
    pub(super) variables: Vec<(String, String)>,
    variables_id: String,
    has_sent_variables: AtomicBool,
}

impl std::fmt::Debug for Session {
    // The variables may be secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("allocation", &self.allocation).finish_non_exhaustive()
    }
}

impl Session {
    pub(super) fn new(allocation: Allocation, directory: JobDirectory) -> Self {
        let mut variables = Vec::new();
        for (name, value) in std::env::vars_os() {
            match (name.to_str(), value.into_string()) {
                (Some(name), _) if !variables::is_inherited(name) => {}
                (Some(name), Ok(value)) => variables.push((name.to_owned(), value)),
                _ => print_message(format!(
                    "warning: the program does not get {}, which is not UTF-8",
                    name.display()
                )),
            }
        }
        variables.sort();
        let variables_id =
            Digest::of(format!("{variables:?}").as_bytes()).digits()[..16].to_owned();
        let has_sent_variables = AtomicBool::new(false);
        Self { allocation, directory, variables, variables_id, has_sent_variables }
    }

    /// Describes the script for the manifest of its program.
    pub(crate) fn script(&self) -> BatchScript<'_> {
        BatchScript { nodes: self.allocation.nodes, variables: &self.variables_id }
    }

    /// Returns the address of the job's coordinator, whose agents then have this command's
    /// variables. Starts the daemons unless they run.
    pub(crate) fn endpoint(&self) -> Result<Endpoint, Failure> {
        make_private(&self.directory.path).map_err(not_started)?;
        // The agents build environments there, which may contain the user's own packages.
        let shared = default_data_dir()?;
        muster_disk::create_private_dir(&shared).map_err(not_started)?;
        let _lock = self.lock(LOCK_FILE)?;
        let (endpoint, is_new) = match self.running_endpoint()? {
            Some(endpoint) => (endpoint, false),
            None if self.has_got_sigterm()? && self.is_being_stopped() => {
                return Err(self.wait_to_be_killed());
            }
            None => (start::start(self)?, true),
        };

        ignore_slurm_logs(self.directory.attempt()?.iter().flat_map(Attempt::output_files));
        if !self.has_sent_variables.swap(true, Ordering::Relaxed) || is_new {
            let id = self.variables_id.clone();
            self.send(&ToTasks::Variables { id, variables: self.variables.clone() })?;
        }
        Ok(endpoint)
    }

    /// Tells the daemons that the time limit is near.
    pub(crate) fn announce_time_limit(&self) -> Result<(), Failure> {
        let _lock = self.lock(LOCK_FILE)?;
        self.send(&ToTasks::TimeLimit)
    }

    /// Whether Slurm is ending this attempt. It is, unless Slurm says otherwise.
    pub(crate) fn is_being_stopped(&self) -> bool {
        self.allocation.details().ok().is_none_or(|details| details.is_being_stopped)
    }

    /// Keeps the script from going on while Slurm stops the job. A script that ended by itself
    /// would not be requeued. Slurm kills no process on the login node, so there it returns.
    pub(crate) fn wait_to_be_killed(&self) -> Failure {
        let text = format!("Slurm is stopping job {}", self.allocation.key.job);
        if !self.allocation.is_on_node {
            return not_started(text).with_exit(EXIT_JOB_FAILED);
        }
        print_message(format!("{text}; waiting for that, so that the script does not go on"));
        loop {
            std::thread::park();
        }
    }

    /// Locks a file in the job's directory against the script's other commands.
    pub(super) fn lock(&self, name: &str) -> Result<File, Failure> {
        let file = File::create(self.directory.path.join(name))?;
        file.lock().map_err(|error| {
            not_started(format!(
                "files in {} cannot be locked: {error}; set XDG_DATA_HOME to a shared folder whose \
                 files can be, at least within one machine",
                self.directory.path.display()
            ))
        })?;
        Ok(file)
    }

    pub(super) fn input_path(&self) -> PathBuf {
        self.directory.path.join(INPUT_FILE)
    }

    /// Writes to the tasks. The caller holds the lock, so that messages are not mixed.
    pub(super) fn send(&self, message: &ToTasks) -> Result<(), Failure> {
        let input = self.open_input()?.ok_or_else(|| not_started("its daemons have ended"))?;
        Ok(messages::send(input, message)?)
    }

    /// Returns `None` unless the step was started on this machine and still runs.
    fn open_input(&self) -> io::Result<Option<File>> {
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        match rustix::fs::open(self.input_path(), flags, Mode::empty()) {
            Ok(input) => {
                rustix::fs::fcntl_setfl(&input, OFlags::empty())?;
                Ok(Some(input.into()))
            }
            Err(Errno::NOENT | Errno::NXIO) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the endpoint of a step that runs, after waiting for one that is ending.
    fn running_endpoint(&self) -> Result<Option<Endpoint>, Failure> {
        let started = Instant::now();
        let mut has_reported = false;
        while let Some(input) = self.open_input()? {
            let endpoint = Endpoint::read(&self.directory.path);
            if !self.has_got_sigterm()?
                && endpoint.as_ref().is_some_and(|it| accepts_connections(&it.grpc))
            {
                return Ok(endpoint);
            }
            if !std::mem::replace(&mut has_reported, true) {
                // The step may have ended meanwhile.
                let _ = messages::send(input, &ToTasks::Unreachable);
            }
            if started.elapsed() > END_TIMEOUT {
                return Err(not_started(format!(
                    "its step runs, but the coordinator cannot be reached; {} may say why",
                    self.directory.node(0).join("daemon.log").display()
                )));
            }
            std::thread::park_timeout(POLL_INTERVAL);
        }
        Ok(None)
    }

    /// Whether the daemons of this attempt have been told to stop.
    fn has_got_sigterm(&self) -> Result<bool, Failure> {
        let Some(attempt) = self.directory.attempt()? else { return Ok(false) };
        Ok(attempt.stage == Stage::Terminated && attempt.restarts == self.allocation.restarts)
    }
}

/// Whether something listens at the address of a URL.
pub fn accepts_connections(url: &str) -> bool {
    let address = crate::connect::address_of(url).parse::<SocketAddr>();
    address.is_ok_and(|address| TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok())
}
