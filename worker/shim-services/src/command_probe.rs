//! Probes that run a command in a container of an engine.

use std::io;
use std::path::Path;
use std::time::Duration;

use muster_engine::{CommandError, ContainerStatus, Engine};
use muster_shim::{Failure, PROBE_TIMEOUT_MESSAGE, last_line};
use tokio::time::sleep;

/// How often the engine is polled until the container runs.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why a probe has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{}", .0.reason)]
    Connect(Failure),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error(
        "exit code {code}{}",
        .last_line.as_ref().map(|line| format!(": {line}")).unwrap_or_default()
    )]
    Exited { code: i64, last_line: Option<String> },
    #[error("{}", PROBE_TIMEOUT_MESSAGE)]
    Timeout,
    #[error(transparent)]
    Runtime(#[from] io::Error),
}

/// Runs the command, and checks that it succeeds. A command that times out keeps running.
pub(crate) fn check(
    engine: &Path,
    container: &str,
    command: &[String],
    timeout: Duration,
) -> Result<(), Error> {
    let attempt = async {
        let engine = Engine::connect(engine).await.map_err(Error::Connect)?;
        // The engine may still be starting the container.
        while !matches!(engine.status(container).await, Ok(Some(ContainerStatus::Running(_)))) {
            sleep(POLL_INTERVAL).await;
        }
        let output = engine.run(container, command).await?;
        match output.exit_code {
            0 => Ok(()),
            code => Err(Error::Exited { code, last_line: last_line(&output.text).map(Into::into) }),
        }
    };
    muster_service::block_on(async { tokio::time::timeout(timeout, attempt).await })?
        .unwrap_or(Err(Error::Timeout))
}
