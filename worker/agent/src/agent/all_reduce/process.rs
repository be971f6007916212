//! A `muster-nccl` process, and the socket over which the agent talks to it.

use std::io::{self, IsTerminal as _};
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::time::Duration;

use muster_model::Millis;
use muster_model::all_reduce::Reply;
use muster_privileges::Confinement;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::watch;

use super::{Error, log};

const NCCL_LOG: TaskKind =
    TaskKind { name: "nccl-log", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// How long to wait for a killed process, which may hang in the driver.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The process is killed on drop.
pub(super) struct Process {
    child: Child,
    /// The network that NCCL has chosen, once it has.
    pub(super) network: watch::Receiver<Option<String>>,
    _links: TempDir,
}

pub(super) struct Channel(BufReader<UnixStream>);

impl Process {
    /// Starts the process, and copies its standard output to the agent's log.
    pub(super) fn spawn(
        mut command: Command,
        confinement: Option<&Confinement>,
        links: TempDir,
        is_verbose: bool,
        tasks: &Tasks,
    ) -> io::Result<(Self, Channel)> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let channel = Channel(BufReader::new(UnixStream::from_std(ours)?));
        command.stdin(OwnedFd::from(theirs)).stdout(Stdio::piped()).kill_on_drop(true);

        let mut child = match confinement {
            Some(confinement) => {
                if io::stderr().is_terminal() {
                    // A library of a user's package could read what root types.
                    command.stderr(Stdio::null());
                }
                confinement.apply_to(command.as_std_mut());
                let runtime = tokio::runtime::Handle::current();
                confinement.in_namespace(|| {
                    let _entered = runtime.enter();
                    command.spawn()
                })?
            }
            None => command.spawn()?,
        };

        let (named, network) = watch::channel(None);
        let output = child.stdout.take().expect("it is piped");
        tasks.spawn(NCCL_LOG, log::read(output, is_verbose, named));

        Ok((Self { child, network, _links: links }, channel))
    }

    /// Kills the process and waits for it to exit.
    pub(super) async fn stop(mut self) {
        let _ = tokio::time::timeout(EXIT_TIMEOUT, self.child.kill()).await;
    }
}

impl Channel {
    pub(super) async fn ask<T: DeserializeOwned>(
        &mut self,
        message: serde_json::Value,
        timeout: Millis,
    ) -> Result<Reply<T>, Error> {
        let exchange = async {
            // If the process has exited, reading its reply gives a more useful error.
            let _ = self.0.get_mut().write_all(format!("{message}\n").as_bytes()).await;
            let mut line = String::new();
            self.0.read_line(&mut line).await.map_err(|_| Error::Crashed)?;
            serde_json::from_str(&line).map_err(|_| Error::Crashed)
        };
        let reply = tokio::time::timeout(Duration::from_millis(timeout.0), exchange).await;
        reply.unwrap_or(Err(Error::Timeout(timeout)))
    }
}
