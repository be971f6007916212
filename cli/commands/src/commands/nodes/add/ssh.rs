//! Runs commands on a machine with the user's own `ssh` and its configuration.

use std::io;
use std::process::Stdio;

use muster_launch::shell::shell_line;
use tokio::io::AsyncRead;
use tokio::process::Command;

use super::HostError;

/// The exit code with which `ssh` reports its own errors.
const CONNECTION_FAILED: i32 = 255;
/// Several hosts are served at once, so `ssh` cannot ask questions. A configuration for interactive
/// logins may name a command of its own.
const OPTIONS: [&str; 4] =
    ["BatchMode=yes", "ConnectTimeout=30", "ServerAliveInterval=30", "RemoteCommand=none"];

/// Runs a command with `input` on its standard input, and returns what it has printed.
pub(super) async fn run(
    host: &str,
    words: &[&str],
    mut input: impl AsyncRead + Unpin,
) -> Result<String, HostError> {
    let mut command = Command::new("ssh");
    command.args(OPTIONS.map(|option| format!("-o{option}")));
    command.args(["-T", "--", host, &shell_line(words)]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn().map_err(HostError::NoSsh)?;

    let mut stdin = child.stdin.take().ok_or_else(|| io::Error::other("ssh has no input"))?;
    let sending = async move { tokio::io::copy(&mut input, &mut stdin).await };
    let (sent, output) = tokio::join!(sending, child.wait_with_output());
    let output = output?;

    let errors = String::from_utf8_lossy(&output.stderr);
    let errors = errors.trim().replace(|it: char| it.is_control() && it != '\n', "");
    match output.status.code() {
        Some(0) => sent?,
        Some(CONNECTION_FAILED) | None => return Err(HostError::Connection(errors)),
        Some(_) => return Err(HostError::Remote(errors)),
    };
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
