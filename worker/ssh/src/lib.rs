//! L2: the SSH server that runs in a replica, on the streams of an exec session.
//!
//! Images rarely have an `sshd`, so `muster ssh-proxy` starts this server as `muster exec` starts
//! any program. The coordinator has authorized the user by then, and the server has no more rights
//! than that program. It therefore asks for no credentials, and it listens on no port. See
//! `docs/development/adr/0066-ssh-over-exec.md`.

mod connection;
mod program;
mod sftp;

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::process::ExitCode;

/// The internal subcommand of `muster` that runs [`run`].
pub const COMMAND: &str = "ssh-server";
/// The argument with which [`COMMAND`] serves SFTP in place of SSH.
const SFTP_ARGUMENT: &str = "sftp";

/// Why the server has ended early.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] russh::Error),
    #[error("cannot start a program in a terminal: {0}")]
    Terminal(#[from] pty_process::Error),
    #[error("it takes no arguments; `muster ssh-proxy` starts it")]
    Usage,
}

/// Serves one connection on standard input and output.
pub fn run(arguments: &[String]) -> ExitCode {
    let served = match arguments {
        [] => serve_ssh(),
        [argument] if argument == SFTP_ARGUMENT => serve_sftp(),
        _ => Err(Error::Usage),
    };
    match served {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: muster {COMMAND}: {error}");
            ExitCode::FAILURE
        }
    }
}

fn serve_ssh() -> Result<(), Error> {
    let input = tokio::fs::File::from_std(unbuffered(io::stdin().as_fd())?);
    let output = tokio::fs::File::from_std(unbuffered(io::stdout().as_fd())?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let served = runtime.block_on(connection::serve(tokio::io::join(input, output)));
    // Do not wait for a read of standard input.
    runtime.shutdown_background();
    served
}

fn serve_sftp() -> Result<(), Error> {
    Ok(sftp::serve(io::stdin().lock(), unbuffered(io::stdout().as_fd())?)?)
}

fn unbuffered(stream: BorrowedFd<'_>) -> io::Result<std::fs::File> {
    Ok(stream.try_clone_to_owned()?.into())
}
