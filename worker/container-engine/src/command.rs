//! Runs a command in a running container and collects its output.

use bollard::exec::{CreateExecOptions, StartExecResults};
use tokio_stream::StreamExt as _;

use crate::engine::{Engine, error_message};

/// The result of a command that has exited.
#[derive(Debug)]
pub struct CommandOutput {
    pub exit_code: i64,
    /// Its standard output and standard error.
    pub text: String,
}

/// The engine has refused to run a command, or has not responded.
#[derive(Debug, thiserror::Error)]
#[error("{}", error_message(.0))]
pub struct CommandError(#[from] bollard::errors::Error);

impl Engine {
    /// Runs a command in a container and waits for it to exit.
    pub async fn run(&self, name: &str, command: &[String]) -> Result<CommandOutput, CommandError> {
        let options = CreateExecOptions {
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(command.to_vec()),
            ..CreateExecOptions::default()
        };
        let exec = self.api.create_exec(name, options).await?;
        let started = self.api.start_exec(&exec.id, None).await?;
        let mut text = String::new();
        if let StartExecResults::Attached { mut output, .. } = started {
            while let Some(Ok(chunk)) = output.next().await {
                text.push_str(&String::from_utf8_lossy(chunk.as_ref()));
            }
        }
        let inspected = self.api.inspect_exec(&exec.id).await?;
        Ok(CommandOutput { exit_code: inspected.exit_code.unwrap_or(-1), text })
    }
}
