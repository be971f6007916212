//! The process that reads the directories of Slurm jobs for one command.
//!
//! It gets a [`Request`] as a line of JSON on its standard input, and replies with one on its
//! standard output. It ends when its standard input closes.

use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use muster_client::{Client, Credentials, JobPhases as _, api};
use muster_model::ErrorCode;
use muster_runs::comparison::{Comparison, ForeignRun};
use muster_slurm::JobDirectory;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::connect::unauthenticated;
use crate::exit::Failure;
use crate::jobs::suspension;
use crate::json::decode;
use crate::slurm::messages;
use crate::target::Target;

/// The hidden subcommand of the reader.
pub const COMMAND: &str = "slurm-reader";

/// What a command wants from a reader.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Serve the job with this directory, and reply with an [`Address`].
    Serve(PathBuf),
    /// Reply with the comparison of these runs.
    Compare(Vec<ForeignRun>),
}

/// Where a reader serves a job.
#[derive(Debug, Serialize, Deserialize)]
pub struct Address {
    /// The temporary data directory, which has the token.
    pub data: PathBuf,
    pub server: String,
}

impl Request {
    /// Reads the request from standard input.
    pub fn read() -> Result<Self, Failure> {
        let mut line = String::new();
        io::stdin().read_line(&mut line)?;
        serde_json::from_str(&line)
            .map_err(|_| Failure::usage(format!("only other commands run `muster {COMMAND}`")))
    }
}

/// Sends the reply of a reader.
pub fn reply(value: &impl Serialize) -> Result<(), Failure> {
    Ok(messages::send(io::stdout(), value)?)
}

/// Creates a temporary directory that only the user can enter. The caller removes it.
pub fn create_private_directory() -> io::Result<PathBuf> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("muster-reader-").permissions(std::fs::Permissions::from_mode(0o700));
    Ok(builder.tempdir()?.keep())
}

/// Suspends the jobs that a reader's copy of the state has as unfinished.
pub async fn suspend_unfinished(server: &str, token: &str) -> Result<(), Failure> {
    let credentials = Credentials::plain(token).ok_or_else(|| unauthenticated(&"invalid token"))?;
    let client = Client::new(server, credentials)?;
    let request =
        api::ListRequest { kind: "jobs".into(), max_ended: Some(0), ..api::ListRequest::default() };
    for job in client.list(request).await?.items {
        if job.summary.is_some_and(|summary| summary.is_finished()) {
            continue;
        }
        let api::Ref { kind, namespace, name, .. } = job.r#ref.unwrap_or_default();
        match suspension::set(&client, &namespace, &Target { kind, name }, true).await {
            // A job that cannot be suspended loses its ranks instead.
            Err(failure) if failure.code() != Some(ErrorCode::IMMUTABLE_FIELD) => {
                return Err(failure);
            }
            _ => {}
        }
    }
    Ok(())
}

/// A reader, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Reader(Child);

impl Reader {
    /// Starts a reader for a job that has ended.
    pub(super) fn serve(directory: &JobDirectory) -> Result<(Self, Address), Failure> {
        Self::start(&Request::Serve(directory.path.clone()))
    }

    /// Compares runs of different coordinators, whether or not those run.
    pub(crate) fn compare(runs: Vec<ForeignRun>) -> Result<Comparison, Failure> {
        Ok(Self::start(&Request::Compare(runs))?.1)
    }

    fn start<T: DeserializeOwned>(request: &Request) -> Result<(Self, T), Failure> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(COMMAND).stdin(Stdio::piped()).stdout(Stdio::piped());
        // It must survive Ctrl-C and a hangup to remove its files.
        let mut reader = Self(command.process_group(0).spawn()?);

        let mut line = String::new();
        if let Child { stdin: Some(input), stdout: Some(output), .. } = &mut reader.0 {
            messages::send(input, request)?;
            BufReader::new(output).read_line(&mut line)?;
        }
        if line.is_empty() {
            let message = "the reader of Slurm jobs has stopped";
            return Err(Failure::unreachable(ErrorCode::DAEMON_START_FAILED, message));
        }
        Ok((reader, decode(line.as_bytes())?))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ = self.0.wait();
    }
}
