//! `muster warm PLAN ARGUMENT...`, which replaces `python` in a container with warm starts
//! (`docs/adr/0024-warm-starts.md`).
//!
//! It requests a process from a fork server, forwards signals to it, and exits with its status. If
//! anything fails before the program has started, it executes the real Python instead.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{self, IoSlice, IsTerminal as _, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, kill_process_group, setrlimit};
use rustix::stdio;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::log_error;
use crate::machine::socket;
use crate::record::{self, SHIM_FILE, ShimProcess};

/// The configuration on the second line of the `python` wrapper script.
#[derive(Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The folder of the server's socket.
    pub folder: PathBuf,
    /// The name of the server's socket.
    pub socket: String,
    /// The container's layer over its environment.
    pub layer: PathBuf,
    /// The replica's directory.
    pub replica: PathBuf,
    /// The files by which a process joins the container's control groups.
    pub groups: Vec<PathBuf>,
}

/// A message from the fork server.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ServerMessage {
    /// No process is available, for this reason.
    Cold(String),
    /// The pid of a process that waits for the signal to start.
    Ready(i32),
    Ended {
        /// The exit code, or the negative number of a signal.
        code: i32,
        /// Whether it has left processes behind.
        left: bool,
    },
}

/// Runs Python. `words` are the file with the plan, and Python's arguments.
#[must_use]
pub fn run(words: &[OsString]) -> ExitCode {
    start(words).unwrap_or_else(|error| {
        log_error(format_args!("muster warm: {error}"));
        ExitCode::FAILURE
    })
}

fn start(words: &[OsString]) -> io::Result<ExitCode> {
    let (file, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let file = Path::new(file);
    let plan: Plan = serde_json::from_str(fs::read_to_string(file)?.lines().nth(1).unwrap_or(""))?;
    let python = plan.layer.join("bin").join(file.file_name().unwrap_or_default());
    if let Some(request) = request(&plan, &python, arguments)
        && let Ok(stream) = send_request(&plan, &request)
    {
        match read_message(&stream) {
            Ok(ServerMessage::Ready(pid)) => return proxy(&plan, stream, pid),
            Ok(ServerMessage::Cold(reason)) => {
                log_error(format_args!("muster: no warm start: {reason}"))
            }
            Ok(ServerMessage::Ended { .. }) | Err(_) => {}
        }
    }
    Err(Command::new(python).args(arguments).exec())
}

/// Builds the request for the server. Returns `None` if the call needs a fresh Python.
fn request(plan: &Plan, python: &Path, arguments: &[OsString]) -> Option<String> {
    let to_utf8 =
        |(name, value): (OsString, OsString)| name.into_string().ok().zip(value.into_string().ok());
    let mut variables: BTreeMap<_, _> = std::env::vars_os().map(to_utf8).collect::<Option<_>>()?;
    let mut arguments: Vec<&str> =
        arguments.iter().map(|argument| argument.to_str()).collect::<Option<_>>()?;
    if arguments.first() == Some(&"-u") {
        arguments.remove(0);
        variables.insert("PYTHONUNBUFFERED".into(), "1".into());
    }
    let is_program = match arguments[..] {
        [] | ["-m", "pip" | "ensurepip" | "venv", ..] => false,
        ["-m" | "-c", _, ..] => true,
        [script, ..] => script.ends_with(".py") && Path::new(script).is_file(),
    };
    // The three standard descriptors, plus the one used for this listing.
    let is_plain = fs::read_dir("/proc/self/fd").ok()?.count() == 4
        // The streams of a fork cannot seek.
        && !Path::new("/proc/self/fd/0").is_file()
        && !io::stdin().is_terminal()
        && !io::stdout().is_terminal();
    let request = json!({
        "pid": std::process::id(),
        "python": python.to_str()?,
        "directory": std::env::current_dir().ok()?.to_str()?,
        "arguments": arguments,
        "variables": variables,
        "groups": plan.groups,
    });
    (is_program && is_plain).then(|| format!("{request}\n"))
}

fn send_request(plan: &Plan, request: &str) -> io::Result<UnixStream> {
    let mut stream = socket::connect(&plan.folder, &plan.socket)?;
    let standard = [stdio::stdin(), stdio::stdout(), stdio::stderr()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut files = SendAncillaryBuffer::new(&mut space);
    files.push(SendAncillaryMessage::ScmRights(&standard));
    let sent =
        sendmsg(&stream, &[IoSlice::new(request.as_bytes())], &mut files, SendFlags::empty())?;
    stream.write_all(&request.as_bytes()[sent..])?;
    Ok(stream)
}

/// Reads one line, without reading past it.
fn read_message(mut stream: &UnixStream) -> io::Result<ServerMessage> {
    let (mut line, mut byte) = (Vec::new(), [0]);
    while byte != *b"\n" {
        stream.read_exact(&mut byte)?;
        line.extend(byte);
    }
    Ok(serde_json::from_slice(&line)?)
}

/// Starts the program and acts as its proxy until it exits.
fn proxy(plan: &Plan, mut stream: UnixStream, pid: i32) -> io::Result<ExitCode> {
    let pid = Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidData)?;
    let mask = SigSet::all();
    mask.thread_block()?;
    let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
    stream.write_all(b"\n")?;
    loop {
        let mut watched =
            [PollFd::new(&stream, PollFlags::IN), PollFd::new(&signals, PollFlags::IN)];
        rustix::io::retry_on_intr(|| poll(&mut watched, None))?;
        if !watched[0].revents().is_empty() {
            break;
        }
        while let Some(info) = signals.read_signal()? {
            let Some(signal) = Signal::from_named_raw(info.ssi_signo.cast_signed()) else {
                continue;
            };
            let shim = record::read::<ShimProcess>(&plan.replica, SHIM_FILE).ok().flatten();
            // A signal from the shim is meant for the whole process group.
            let _ = match shim.is_some_and(|shim| shim.pid == info.ssi_pid.cast_signed()) {
                true => kill_process_group(pid, signal),
                false => kill_process(pid, signal),
            };
        }
    }
    // If the process that reports the exit status has died, the program must die too.
    let Ok(ServerMessage::Ended { code, left }) = read_message(&stream) else {
        let _ = kill_process_group(pid, Signal::KILL);
        return exit_by_signal(Signal::KILL.as_raw());
    };
    if left {
        // The orphans live as long as the connection, and the shim waits for them as long as this
        // child exists.
        let mut holder = Command::new("/bin/sh");
        holder
            .args(["-c", "trap '' HUP INT TERM USR1 USR2; read line"])
            .stdin(OwnedFd::from(stream));
        holder.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    }
    u8::try_from(code).map_or_else(|_| exit_by_signal(-code), |code| Ok(code.into()))
}

/// Exits by a signal. The exec removes the signal handlers of Rust's runtime.
fn exit_by_signal(signal: i32) -> io::Result<ExitCode> {
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
    SigSet::all().thread_unblock()?;
    Err(Command::new("/bin/sh")
        .arg("-c")
        .arg(format!("kill -{signal} $$; exit {}", 128 + signal))
        .exec())
}
