//! The daemon of a data directory, with a coordinator and possibly an agent. Clients find it by its
//! endpoint file.

pub mod drain;
pub mod handover;
pub mod host;
pub mod idle;
pub(crate) mod systemd;

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::{self, park_timeout};
use std::time::{Duration, Instant};

use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use muster_disk::{Durability, FileSystem, remove_reserved, write_reserved};
use muster_model::ErrorCode;
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::args::Global;
use crate::exit::Failure;
use crate::output::{Spinner, print_message};
use crate::slurm::default_daemon::{self, StartPermit};

/// A daemon that was started by a client stops after this time without work.
const IDLE_TIMEOUT: &str = "15m";
/// The arguments after `up` of a daemon that a client starts.
const IMPLICIT_ARGUMENTS: [&str; 6] =
    ["--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0", "--exit-when-idle", IDLE_TIMEOUT];
const ENDPOINT_FILE: &str = "endpoint.json";
/// How long a running daemon may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long another daemon may take to start or to stop.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to check the lock while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time between the two checks of whether a running daemon is about to stop.
const RECHECK_DELAY: Duration = Duration::from_millis(200);
/// A larger log is rotated when the daemon starts.
const MAX_LOG_BYTES: u64 = 10 << 20;
/// The line that a background daemon writes to its standard output, a pipe, when it is ready.
const READY_MESSAGE: &str = "ready";
/// Replaces [`READY_MESSAGE`] if the daemon runs, but its node has not connected in time.
const UNCONNECTED_MESSAGE: &str = "unconnected";
/// How long a starting daemon waits for its node. The wait is limited, because the node needs a
/// leader, and the members that elect one may be started after this daemon.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The addresses of a running daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub pid: u32,
    /// The gRPC API, `http://HOST:PORT`.
    pub grpc: String,
    /// The HTTP API.
    pub http: String,
    /// Whether the address of the gRPC API also serves the HTTP APIs.
    #[serde(default)]
    pub grpc_serves_http: bool,
    /// The URL of the gateway.
    #[serde(default)]
    pub gateway: String,
    /// The arguments after `up` on the daemon's command line.
    #[serde(default)]
    pub arguments: Vec<String>,
    /// The Slurm job in which the daemon was started, and with which it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slurm_job: Option<muster_slurm::JobId>,
}

/// The lock that a daemon holds on its data directory.
#[derive(Debug)]
pub struct DirectoryLock {
    _file: File,
}

impl Endpoint {
    fn path(data: &Path) -> PathBuf {
        data.join(ENDPOINT_FILE)
    }

    /// Returns the endpoint of the daemon that runs on a data directory, if there is one.
    pub(crate) fn find_running(data: &Path) -> Option<Self> {
        if DirectoryLock::is_held(data) { Self::read(data) } else { None }
    }

    /// Whether the endpoint file exists. It remains after a crash, but a daemon that stops removes
    /// it.
    pub(crate) fn file_exists(data: &Path) -> bool {
        Self::path(data).exists()
    }

    /// Reads the endpoint file, which belongs to a running or a crashed daemon.
    pub(crate) fn read(data: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(Self::path(data)).ok()?).ok()
    }

    /// Like `Endpoint::find_running`, but only if the daemon also responds. A stopping daemon
    /// still holds the lock for a moment.
    pub fn find_responding(data: &Path) -> Option<Self> {
        Self::find_running(data).filter(Self::responds)
    }

    /// Whether only clients on the daemon's own machine can reach it.
    pub fn is_loopback(&self) -> bool {
        let address = self.grpc.split_once("://").map(|(_, address)| address.parse::<SocketAddr>());
        matches!(address, Some(Ok(address)) if address.ip().is_loopback())
    }

    /// Whether a client has started the daemon, and not `muster up`.
    pub(crate) fn is_implicit(&self) -> bool {
        self.arguments == IMPLICIT_ARGUMENTS
    }

    /// Whether the HTTP API responds.
    fn responds(&self) -> bool {
        let probe =
            || muster_service::block_on(async { timeout(RESPONSE_TIMEOUT, self.is_live()).await });
        // The calling thread may already belong to a runtime.
        let result = thread::scope(|scope| scope.spawn(probe).join());
        matches!(result, Ok(Ok(Ok(Some(true)))))
    }

    /// Requests `/livez`. Returns `None` if the request fails.
    async fn is_live(&self) -> Option<bool> {
        let address = self.http.split_once("://").map_or(&*self.http, |(_, address)| address);
        let stream = TcpStream::connect(address.parse::<SocketAddr>().ok()?).await.ok()?;
        if self.http.starts_with("https://") {
            // The daemon holds the lock, so it is running, and it accepts connections, so it is not
            // stopping.
            return Some(true);
        }
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
        let request = Request::get("/livez").header(HOST, address).body(String::new()).ok()?;
        let exchange =
            async move { sender.send_request(request).await.map(|response| response.status()) };
        // The connection ends when the exchange drops its sender.
        Some(tokio::join!(exchange, connection).0.ok()? == StatusCode::OK)
    }

    /// Writes the endpoint file.
    pub fn publish(&self, data: &Path) -> io::Result<()> {
        write_reserved(&Self::path(data), &serde_json::to_vec_pretty(self)?, Durability::Buffered)?;
        idle::forget(data)
    }

    /// Removes the endpoint file when the daemon stops.
    pub fn withdraw(data: &Path) {
        // A leftover file does no harm: clients ignore it unless the lock is held.
        let _ = remove_reserved(&Self::path(data));
    }
}

impl DirectoryLock {
    fn open(data: &Path) -> io::Result<File> {
        let path = data.join("daemon.lock");
        OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path)
    }

    /// Takes the lock; `None` if another daemon has it.
    pub(crate) fn take(data: &Path) -> io::Result<Option<Self>> {
        let file = Self::open(data)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(Self { _file: file })),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn is_held(data: &Path) -> bool {
        is_locked(&data.join("daemon.lock"))
    }
}

fn is_locked(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    flock(&file, FlockOperation::NonBlockingLockShared) == Err(rustix::io::Errno::WOULDBLOCK)
}

/// Whether a `muster agent` runs on a data directory.
pub(crate) fn has_agent(data: &Path) -> bool {
    is_locked(&data.join("agent/lock"))
}

/// The result of [`lock`].
pub enum Locked {
    /// This process has the lock.
    Ours(DirectoryLock),
    /// Another daemon is running.
    Other(Endpoint),
}

/// Locks a data directory, or finds the daemon that runs on it. Waits for one that is starting or
/// stopping.
pub fn lock(data: &Path) -> Result<Locked, Failure> {
    let started = Instant::now();
    let mut has_reported = false;
    loop {
        host::require_local(data)?;
        if let Some(lock) = DirectoryLock::take(data)? {
            host::record(data);
            return Ok(Locked::Ours(lock));
        }
        if let Some(endpoint) = Endpoint::find_responding(data) {
            // It may have just received the signal to stop.
            park_timeout(RECHECK_DELAY);
            if Endpoint::find_responding(data).as_ref() == Some(&endpoint) {
                return Ok(Locked::Other(endpoint));
            }
            continue;
        }

        if started.elapsed() > LOCK_TIMEOUT {
            let pid =
                Endpoint::find_running(data).map(|endpoint| format!(" (pid {})", endpoint.pid));
            let message = format!(
                "another muster{} uses {} and does not respond; stop it, or choose another \
                 --data-dir",
                pid.unwrap_or_default(),
                data.display()
            );
            return Err(Failure::unreachable(ErrorCode::DAEMON_START_FAILED, message));
        }

        if started.elapsed() > Duration::from_secs(1) && !std::mem::replace(&mut has_reported, true)
        {
            print_message(format!(
                "another muster is starting or stopping on {}; waiting",
                data.display()
            ));
        }

        park_timeout(POLL_INTERVAL);
    }
}

/// Starts a daemon in the background for a client, and waits until it is ready.
pub(crate) fn start(global: &Global, data: &Path) -> Result<Endpoint, Failure> {
    let spinner = Spinner::start("starting a coordinator and an agent on this machine");
    let arguments = IMPLICIT_ARGUMENTS.map(str::to_owned);
    let previous = idle::arguments(data).unwrap_or_else(|error| {
        spinner.println(&format!(
            "warning: the options of the last `muster up` cannot be read, so they are left out: \
             {error}"
        ));
        None
    });
    if let Some(previous) = previous {
        match background(global, data, &previous) {
            Ok(endpoint) => {
                spinner.finish(&format!(
                    "started Muster on this machine again (pid {}); it had stopped for lack of \
                     work",
                    endpoint.pid
                ));
                return Ok(endpoint);
            }
            // Another program may have taken its ports meanwhile.
            Err(error) if previous != arguments => spinner.println(&format!(
                "warning: `muster up {}` has failed, so its options are left out: {error}",
                previous.join(" ")
            )),
            Err(error) => return Err(error),
        }
    }

    let crashed = Endpoint::read(data).map(|last| last.arguments);
    if let Some(previous) =
        crashed.filter(|previous| !previous.is_empty() && *previous != arguments)
    {
        let endpoint = background(global, data, &previous)?;
        spinner.finish(&format!(
            "started Muster on this machine again, with `muster up {}` as before it crashed (pid \
             {})",
            previous.join(" "),
            endpoint.pid
        ));
        return Ok(endpoint);
    }
    let endpoint = background(global, data, &arguments)?;
    spinner.finish(&format!(
        "started a coordinator and an agent on this machine (pid {}, data in {}); they stop after \
         {IDLE_TIMEOUT} without work, or with `muster down`",
        endpoint.pid,
        data.display()
    ));
    Ok(endpoint)
}

/// Runs `muster up` with `arguments` in the background, and waits until it is ready or has failed.
pub fn background(global: &Global, data: &Path, arguments: &[String]) -> Result<Endpoint, Failure> {
    let failed = |error: io::Error| {
        let message = format!("the daemon cannot be started in {}: {error}", data.display());
        Failure::unreachable(ErrorCode::DAEMON_START_FAILED, message)
    };
    host::require_local(data)?;
    make_private(data).map_err(failed)?;
    let _permit = StartPermit::acquire(global, data)?;

    let log_path = data.join("daemon.log");
    if fs::metadata(&log_path).is_ok_and(|log| log.len() > MAX_LOG_BYTES) {
        fs::rename(&log_path, data.join("daemon.log.1")).map_err(failed)?;
    }

    let log =
        OpenOptions::new().create(true).append(true).mode(0o600).open(&log_path).map_err(failed)?;
    let start_offset = log.metadata().map_err(failed)?.len();
    let (reader, writer) = io::pipe().map_err(failed)?;
    let program = std::env::current_exe().map_err(failed)?;
    let uses_cgroups = !arguments.iter().any(|argument| argument == "--no-cgroups");
    let delegated = if uses_cgroups { systemd::delegated_command(&program) } else { None };
    let mut command = delegated.unwrap_or_else(|| Command::new(program));
    command.args(["up", "--background", "--data-dir"]).arg(data).args(arguments);
    if let Some(filter) = &global.log {
        command.env("MUSTER_LOG", filter);
    }
    if arguments == IMPLICIT_ARGUMENTS && default_daemon::has_no_gpus(global) {
        command.env("CUDA_VISIBLE_DEVICES", "");
    }

    command.stdin(Stdio::null()).stdout(writer).stderr(log);
    let mut child = command.spawn().map_err(failed)?;
    // `command` holds the write end of the pipe. Close it, so that the read below ends if the
    // daemon exits.
    drop(command);
    let mut line = String::new();
    BufReader::new(reader).read_line(&mut line).map_err(failed)?;

    match Endpoint::find_running(data) {
        Some(endpoint) if line.trim() == READY_MESSAGE => Ok(endpoint),
        Some(endpoint) if line.trim() == UNCONNECTED_MESSAGE => {
            print_message(format!(
                "warning: this machine's node has not connected within {} s, and keeps trying; {} \
                 says why",
                CONNECT_TIMEOUT.as_secs(),
                log_path.display()
            ));
            Ok(endpoint)
        }
        _ => {
            let status = child.wait().map_err(failed)?;
            let mut last = last_lines(&log_path, start_offset);
            if FileSystem::of(data).is_ok_and(|disk| disk.available == 0) {
                last += "  its disk is full: start it with the options that it last had, or free \
                         some space\n";
            }
            Err(Failure::unreachable(
                ErrorCode::DAEMON_START_FAILED,
                format!(
                    "the daemon exited with {status}; the end of {}:\n{last}",
                    log_path.display()
                ),
            ))
        }
    }
}

/// Starts a new session, so that Ctrl-C and closing the terminal do not affect this daemon.
pub fn leave_session() {
    // Fails only for the leader of a process group, which does not need it.
    let _ = rustix::process::setsid();
}

/// Tells the process that started this daemon that it is ready, and closes the pipe.
pub fn notify_ready() -> io::Result<()> {
    notify(READY_MESSAGE)
}

/// Like [`notify_ready`], but first waits until the daemon's node has connected.
pub async fn notify_when(connected: impl Future<Output = ()>) -> io::Result<()> {
    match timeout(CONNECT_TIMEOUT, connected).await {
        Ok(()) => notify(READY_MESSAGE),
        Err(_) => notify(UNCONNECTED_MESSAGE),
    }
}

fn notify(message: &str) -> io::Result<()> {
    let mut out = io::stdout();
    writeln!(out, "{message}")?;
    out.flush()?;
    let dev_null = OpenOptions::new().write(true).open("/dev/null")?;
    Ok(rustix::stdio::dup2_stdout(dev_null)?)
}

/// Stops the daemon of a data directory, and waits until it has exited.
pub(crate) fn stop(data: &Path) -> Result<Option<u32>, Failure> {
    let pid = terminate(data)?;
    if idle::is_recorded(data) {
        idle::forget(data)?;
    }
    Ok(pid)
}

fn terminate(data: &Path) -> Result<Option<u32>, Failure> {
    let Some(endpoint) = Endpoint::find_running(data) else { return Ok(None) };
    let pid = i32::try_from(endpoint.pid).ok().and_then(Pid::from_raw);
    let Some(pid) = pid.filter(|pid| test_kill_process(*pid).is_ok()) else { return Ok(None) };
    kill_process(pid, Signal::TERM).map_err(io::Error::from)?;
    let file = DirectoryLock::open(data)?;
    flock(&file, FlockOperation::LockExclusive).map_err(io::Error::from)?;
    Ok(Some(endpoint.pid))
}

/// Creates a directory that only its owner can access, or removes the permissions of others. The
/// state contains manifests, which may contain secrets.
pub fn make_private(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    muster_disk::create_private_dir(path)?;
    let metadata = fs::metadata(path)?;
    if metadata.uid() != rustix::process::geteuid().as_raw() {
        let message = format!(
            "it belongs to another user (uid {}), who could read and change everything in it; use \
             a directory that you own",
            metadata.uid()
        );
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
    }
    if metadata.permissions().mode() & 0o077 != 0 {
        print_message(format!(
            "{} was accessible to other users; their access was removed",
            path.display()
        ));
        fs::set_permissions(path, fs::Permissions::from_mode(0o700))?;
    }
    Ok(())
}

/// Returns the last lines of a log that were written after `start_offset`.
pub(crate) fn last_lines(path: &Path, start_offset: u64) -> String {
    let mut bytes = Vec::new();
    if let Ok(mut file) = File::open(path) {
        let length = file.metadata().map_or(0, |metadata| metadata.len());
        let from = start_offset.max(length.saturating_sub(64 << 10));
        let _ = file.seek(SeekFrom::Start(from)).and_then(|_| file.read_to_end(&mut bytes));
    }
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().rev().take(5).collect();
    lines.into_iter().rev().map(|line| format!("  {line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_valid_only_while_its_daemon_has_the_lock() {
        let data = tempfile::tempdir().unwrap();
        let endpoint = Endpoint {
            grpc_serves_http: false,
            pid: 1,
            grpc: "http://127.0.0.1:1".into(),
            http: "http://127.0.0.1:2".into(),
            gateway: String::new(),
            arguments: Vec::new(),
            slurm_job: None,
        };
        endpoint.publish(data.path()).unwrap();
        assert_eq!(Endpoint::find_running(data.path()), None);
        let lock = DirectoryLock::take(data.path()).unwrap().unwrap();
        assert!(DirectoryLock::take(data.path()).unwrap().is_none());
        assert_eq!(Endpoint::find_running(data.path()), Some(endpoint));
        drop(lock);
        assert_eq!(Endpoint::find_running(data.path()), None);
    }
}
