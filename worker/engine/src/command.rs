//! Commands that are run in a container beside its own.

use bollard::exec::{CreateExecOptions, StartExecResults};
use tokio_stream::StreamExt as _;

use crate::engine::{Engine, plain};

/// A command that has ended.
#[derive(Debug)]
pub struct CommandOutput {
    pub exit_code: i64,
    /// Its standard output and standard error.
    pub text: String,
}

/// The engine has refused to run a command, or has not responded.
#[derive(Debug, thiserror::Error)]
#[error("{}", plain(.0))]
pub struct CommandError(#[from] bollard::errors::Error);

impl Engine {
    /// Runs a command in a container and waits for its end.
    pub async fn run(&self, name: &str, command: &[String]) -> Result<CommandOutput, CommandError> {
        let options = CreateExecOptions {
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(command.to_vec()),
            ..CreateExecOptions::default()
        };
        let made = self.api.create_exec(name, options).await?;
        let begun = self.api.start_exec(&made.id, None).await?;
        let mut written = String::new();
        if let StartExecResults::Attached { mut output, .. } = begun {
            while let Some(Ok(piece)) = output.next().await {
                written.push_str(&String::from_utf8_lossy(piece.as_ref()));
            }
        }
        let ended = self.api.inspect_exec(&made.id).await?;
        Ok(CommandOutput { exit_code: ended.exit_code.unwrap_or(-1), text: written })
    }
}
