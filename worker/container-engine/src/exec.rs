//! Interactive programs in a running container.

use std::pin::Pin;

use bollard::exec::{ResizeExecOptions, StartExecOptions, StartExecResults};
use bollard::models::ExecConfig;
use muster_shim::Failure;
use tokio::io::AsyncWrite;

use crate::container::{Output, not_started};
use crate::engine::Engine;

/// A program that runs in a container.
pub struct Program {
    id: String,
    pub output: Output,
    pub input: Pin<Box<dyn AsyncWrite + Send>>,
}

impl Engine {
    /// Starts a program in a container, with the container's environment and user.
    pub async fn exec(
        &self,
        container: &str,
        command: &[String],
        stdin: bool,
        tty: bool,
    ) -> Result<Program, Failure> {
        let config = ExecConfig {
            cmd: Some(command.to_vec()),
            // Without `TERM`, programs assume a terminal without any features.
            env: tty.then(|| vec!["TERM=xterm".into()]),
            attach_stdin: Some(stdin),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            tty: Some(tty),
            ..ExecConfig::default()
        };
        let created = self.api.create_exec(container, config).await;
        let id = created.map_err(|error| not_started(&error))?.id;
        let options = StartExecOptions { tty, ..StartExecOptions::default() };
        match self.api.start_exec(&id, Some(options)).await {
            Ok(StartExecResults::Attached { output, input }) => Ok(Program { id, output, input }),
            Ok(StartExecResults::Detached) => {
                Err(Failure::transient("the engine did not attach to the program"))
            }
            Err(error) => Err(not_started(&error)),
        }
    }

    /// Resizes a program's terminal.
    pub async fn resize(&self, program: &Program, height: u16, width: u16) {
        let size = ResizeExecOptions { height, width };
        let _ = self.api.resize_exec(&program.id, size).await;
    }

    /// Returns `Ok` with the host pid, if known, while a program runs, and `Err` with its exit code
    /// afterwards.
    pub async fn inspect_exec(&self, program: &Program) -> Result<Option<i32>, i64> {
        let Ok(found) = self.api.inspect_exec(&program.id).await else { return Ok(None) };
        match found.running {
            Some(true) => Ok(found.pid.and_then(|pid| i32::try_from(pid).ok())),
            _ => Err(found.exit_code.unwrap_or_default()),
        }
    }
}
