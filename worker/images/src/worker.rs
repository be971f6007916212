//! `muster image-worker`: the processes that talk to registries and read layers for an agent that
//! isolates users. A job chooses its registry, so root must not parse what that server sends.
//! See `docs/development/adr/0031-jobs-run-as-accounts.md`.

mod downloader;
mod unpacker;

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode, Stdio};

pub(crate) use downloader::Downloader;
pub(crate) use unpacker::unpack;

/// Runs a worker with the arguments after `image-worker`.
pub fn run(arguments: &[String]) -> ExitCode {
    let result = match arguments {
        [role] if role == "download" => downloader::run(),
        [role, directory] if role == "unpack" => unpacker::run(directory.as_ref()),
        _ => Err(std::io::Error::other("it is started by the agent")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        // The agent has cancelled the pull.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("muster image-worker: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the command that starts a worker from the running executable.
fn command(role: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("muster").args(["image-worker", role]).env_clear();
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}
