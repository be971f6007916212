//! Starts a shim.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::ExitCode;

use muster_model::Exit;
use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{chdir, getpid, set_child_subreaper, setsid};

use crate::control::Control;
use crate::events::Events;
use crate::exec::Execs;
use crate::failure::Failure;
use crate::keeper::{self, Side};
use crate::lease::LeaseTimer;
use crate::log_file::LogFile;
use crate::machine::{limits, processes, socket};
use crate::network::Network;
use crate::output::Output;
use crate::python_stack::StackReader;
use crate::record::{
    self, EXIT_FILE, ExitRecord, LAUNCH_FILE, Launch, PORTS_SOCKET, SHIM_FILE, ShimProcess,
    WORK_DIR,
};
use crate::signals::Signals;
use crate::spawn;
use crate::supervisor::{Supervisor, SupervisorParts};

const STANDBY_LOG: &str = "standby.log";

/// Runs the shim of the replica in `directory`. Standard input must be its listening socket.
///
/// Call this at the start of `main`, before any thread is started: the shim forks on its main
/// thread, and its startup time delays every rank.
pub fn run(directory: &Path, network: &'static dyn Network, read_stack: StackReader) -> ExitCode {
    match serve(directory, network, read_stack) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log_error(format_args!("muster shim {}: {error}", directory.display()));
            ExitCode::FAILURE
        }
    }
}

/// Writes an error to standard error, which is a file in the replica's directory. If the disk is
/// full, the error is dropped; `eprintln!` would panic and end the replica.
pub fn log_error(message: std::fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "{message}");
}

fn serve(
    directory: &Path,
    network: &'static dyn Network,
    read_stack: StackReader,
) -> io::Result<()> {
    spawn::close_inherited();
    // Leaves the agent's terminal and process group. Fails in a session leader, such as a shim that
    // was started by hand.
    let _ = setsid();
    let listener = fcntl_dupfd_cloexec(io::stdin(), 3)?;
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    let signals = Signals::listen()?;
    limits::raise();
    reset_oom_score();
    // Do not keep any file system busy.
    chdir("/")?;

    let mut launch: Launch = record::read(directory, LAUNCH_FILE)?.ok_or_else(|| {
        io::Error::new(io::ErrorKind::NotFound, format!("{LAUNCH_FILE} does not exist"))
    })?;
    launch.node.inherited = record::inherited_variables();
    let _presence = crate::leases::announce_presence(directory);
    // The sockets are created before any change of user, so that the job cannot replace them.
    let execs = Execs::listen(directory);
    let has_private_ports = launch.spec.role.pod.has_private_ports();
    let port_requests =
        has_private_ports.then(|| socket::listen(directory, PORTS_SOCKET)).transpose()?;
    let isolation = launch.isolation.as_ref();
    let keeper = match isolation.map(|isolation| keeper::start(directory, &launch, isolation)) {
        None => {
            let pid = getpid().as_raw_pid();
            let started = processes::start_ticks(pid).unwrap_or_default();
            record::write(directory, SHIM_FILE, &ShimProcess { pid, started })?;
            None
        }
        Some(Ok(Side::Shim(link))) => Some(link),
        Some(Ok(Side::Keeper(keeper))) => {
            // A socket that accepts connections would show that the shim is alive.
            drop((listener, execs, port_requests));
            keeper.run(&launch);
            return Ok(());
        }
        Some(Err(failure)) => return record_failure(directory, failure),
    };
    set_child_subreaper(Some(getpid()))?;
    fs::create_dir_all(directory.join(WORK_DIR))?;
    // Without it, the exit is recorded once the disk has room.
    let _ = record::reserve_exit(directory);
    // The log of a generation must not exist before that generation does.
    let log_path = if launch.is_standby { &directory.join(STANDBY_LOG) } else { &launch.log.file };
    let log = LogFile::open(log_path, launch.log.limit)?;
    Supervisor::new(SupervisorParts {
        directory: directory.to_owned(),
        launch,
        control: Control::new(UnixListener::from(listener))?,
        signals,
        lease: LeaseTimer::new()?,
        output: Output::new(log),
        events: Events::new()?,
        execs,
        port_requests,
        keeper,
        network,
        read_stack,
    })
    .run()
}

/// Records that the replica could not be started. The agent reads this when the connection ends.
fn record_failure(directory: &Path, failure: Failure) -> io::Result<()> {
    let exit = Exit { status: failure.into(), after_stop: false, message: None };
    record::write(directory, EXIT_FILE, &ExitRecord::new(exit))
}

/// Resets an inherited OOM score. The agent may be protected from the OOM killer, but replicas must
/// not be.
fn reset_oom_score() {
    const OOM_SCORE_FILE: &str = "/proc/self/oom_score_adj";
    let protected = fs::read_to_string(OOM_SCORE_FILE).is_ok_and(|text| text.starts_with('-'));
    if protected {
        let _ = fs::write(OOM_SCORE_FILE, "0");
    }
}
