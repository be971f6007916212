//! `muster warm PLAN ARGUMENT...`, which replaces `python` in a container with warm starts
//! (`docs/development/adr/0024-warm-starts.md`).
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
use serde_json::{Value, json};

use crate::log_error;
use crate::machine::{processes, socket};
use crate::record::{self, Launch, SHIM_FILE, ShimProcess};

/// The folder of the `python` wrapper script, in the container's layer.
pub const WRAPPER_DIR: &str = "warm";

/// The configuration on the second line of the `python` wrapper script.
#[derive(Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The folder of the server's socket.
    pub folder: PathBuf,
    /// The name of the server's socket.
    pub socket: String,
    /// The folder whose `bin` has the real Python.
    #[serde(rename = "layer")]
    pub prefix: PathBuf,
    /// The replica's directory.
    pub replica: PathBuf,
    /// The files by which a process joins the container's control groups.
    pub groups: Vec<PathBuf>,
}

/// A call of Python that a fork can serve.
#[derive(Debug)]
struct Invocation {
    arguments: Vec<String>,
    /// The environment of the call.
    variables: BTreeMap<String, String>,
    /// The variables that stand for options, and that the program must not see.
    implied: Vec<&'static str>,
}

impl Invocation {
    /// Returns `None` if the arguments need a fresh Python.
    fn new(arguments: &[&str], mut variables: BTreeMap<String, String>) -> Option<Self> {
        const UNBUFFERED: &str = "PYTHONUNBUFFERED";
        let mut implied = Vec::new();
        let arguments = match arguments {
            ["-u", rest @ ..] => {
                if variables.insert(UNBUFFERED.into(), "1".into()).is_none() {
                    implied.push(UNBUFFERED);
                }
                rest
            }
            all => all,
        };
        let is_program = match arguments {
            [] | ["-m", "pip" | "ensurepip" | "venv", ..] => false,
            ["-m" | "-c", _, ..] => true,
            [script, ..] => script.ends_with(".py"),
        };
        let arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        is_program.then_some(Self { arguments, variables, implied })
    }

    /// Returns the description of the call that a server expects.
    fn request(&self, pid: i32, python: &Path, directory: &Path) -> Value {
        json!({
            "pid": pid,
            "python": python.to_string_lossy(),
            "directory": directory.to_string_lossy(),
            "arguments": self.arguments,
            "variables": self.variables,
            "implied": self.implied,
        })
    }
}

/// Whether the replica's main container has the wrapper in its `PATH`.
pub fn is_offered(launch: &Launch) -> bool {
    let mut first_folders =
        launch.containers.iter().filter_map(|plan| plan.toolbox.path_prefix.first());
    first_folders.any(|folder| Path::new(folder).ends_with(WRAPPER_DIR))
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
    let name = file.file_name().unwrap_or_default();
    let python = plan.prefix.join("bin").join(name);

    // The program does not see the wrapper, so the processes that it starts are cold.
    let wrappers = format!("{}:", file.parent().unwrap_or(file).display());
    let path = std::env::var("PATH").ok().map(|path| path.replace(&wrappers, ""));
    if let Some(request) = request(&plan, &python, arguments, path.as_deref())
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

    let mut command = Command::new(&python);
    if let Some(path) = path {
        // Python derives `sys.executable` from its name and `PATH`, as in any other cold start.
        let found = std::env::split_paths(&path).map(|bin| bin.join(name)).find(|at| at.is_file());
        if found == Some(python) {
            command.arg0(name);
        }
        command.env("PATH", path);
    }

    Err(command.args(arguments).exec())
}

/// Builds the request for the server. Returns `None` if the call needs a fresh Python.
fn request(
    plan: &Plan,
    python: &Path,
    arguments: &[OsString],
    path: Option<&str>,
) -> Option<String> {
    let to_utf8 =
        |(name, value): (OsString, OsString)| name.into_string().ok().zip(value.into_string().ok());
    let mut variables: BTreeMap<_, _> = std::env::vars_os().map(to_utf8).collect::<Option<_>>()?;
    variables.extend(path.map(|path| ("PATH".to_owned(), path.to_owned())));
    let arguments: Vec<&str> =
        arguments.iter().map(|argument| argument.to_str()).collect::<Option<_>>()?;
    let invocation = Invocation::new(&arguments, variables)?;
    let first = invocation.arguments[0].as_str();
    let is_program = matches!(first, "-m" | "-c") || Path::new(first).is_file();
    // The three standard descriptors, plus the one used for this listing.
    let is_plain = fs::read_dir("/proc/self/fd").ok()?.count() == 4
        // The streams of a fork cannot seek.
        && !Path::new("/proc/self/fd/0").is_file()
        && !io::stdin().is_terminal()
        && !io::stdout().is_terminal();
    let directory = std::env::current_dir().ok().filter(|path| path.to_str().is_some())?;
    let mut request = invocation.request(std::process::id().cast_signed(), python, &directory);
    request["groups"] = json!(plan.groups);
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
    let mut line = Vec::new();
    let mut byte = [0];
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
            if shim.is_some_and(|shim| shim.pid == info.ssi_pid.cast_signed()) {
                processes::signal_program(pid, signal)
            } else {
                _ = kill_process(pid, signal);
            }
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
