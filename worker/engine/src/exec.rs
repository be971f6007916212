//! Programs that are run in a container beside its own.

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
    /// Starts a program in a container, in its environment and with its rights.
    pub async fn exec(
        &self,
        container: &str,
        command: &[String],
        stdin: bool,
        tty: bool,
    ) -> Result<Program, Failure> {
        let config = ExecConfig {
            cmd: Some(command.to_vec()),
            // Without it programs take the terminal for one without any features.
            env: tty.then(|| vec!["TERM=xterm".into()]),
            attach_stdin: Some(stdin),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            tty: Some(tty),
            ..ExecConfig::default()
        };
        let made = self.api.create_exec(container, config).await;
        let id = made.map_err(|error| not_started(&error))?.id;
        let options = StartExecOptions { tty, ..StartExecOptions::default() };
        match self.api.start_exec(&id, Some(options)).await {
            Ok(StartExecResults::Attached { output, input }) => Ok(Program { id, output, input }),
            Ok(StartExecResults::Detached) => Err(Failure::passing("the engine does not listen")),
            Err(error) => Err(not_started(&error)),
        }
    }

    /// The size of a program's terminal has changed.
    pub async fn resize(&self, program: &Program, height: u16, width: u16) {
        let size = ResizeExecOptions { height, width };
        let _ = self.api.resize_exec(&program.id, size).await;
    }

    /// The pid of a program on the machine, or its exit code.
    pub async fn inspect_exec(&self, program: &Program) -> Result<Option<i32>, i64> {
        let Ok(found) = self.api.inspect_exec(&program.id).await else { return Ok(None) };
        match found.running {
            Some(true) => Ok(found.pid.and_then(|pid| i32::try_from(pid).ok())),
            _ => Err(found.exit_code.unwrap_or_default()),
        }
    }
}
