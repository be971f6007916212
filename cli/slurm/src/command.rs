//! Runs one of Slurm's commands, which may be missing, slow or refused.

use std::io;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use thiserror::Error;

/// How long a command may take. Slurm's own default for a reply is 10 seconds, and it retries.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a command of Slurm has given no answer.
#[derive(Debug, Error)]
pub enum CommandError {
    #[error("`{program}` cannot be run: {source}")]
    Missing { program: &'static str, source: io::Error },
    #[error("`{program}` has not answered within {} s", COMMAND_TIMEOUT.as_secs())]
    Slow { program: &'static str },
    #[error("`{program}` has failed: {message}")]
    Refused { program: &'static str, message: String },
    #[error("the output of `{program}` has no valid {field}")]
    Unreadable { program: &'static str, field: &'static str },
}

/// Returns the standard output of a command, with times in seconds since the epoch.
pub(crate) fn output(program: &'static str, arguments: &[&str]) -> Result<String, CommandError> {
    let missing = |source| CommandError::Missing { program, source };
    let mut command = Command::new(program);
    command.args(arguments).env("SLURM_TIME_FORMAT", "%s");
    // The user's defaults could change the format, or leave out jobs.
    for (name, _) in std::env::vars_os() {
        if ["SQUEUE_", "SCONTROL_"].iter().any(|it| name.to_string_lossy().starts_with(it)) {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().map_err(missing)?;

    let pid = Pid::from_child(&child);
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    let Ok(output) = receiver.recv_timeout(COMMAND_TIMEOUT) else {
        // It may have ended meanwhile.
        let _ = kill_process(pid, Signal::KILL);
        return Err(CommandError::Slow { program });
    };

    let output = output.map_err(missing)?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        let message = text.trim().lines().last().map_or(output.status.to_string(), str::to_owned);
        return Err(CommandError::Refused { program, message });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
