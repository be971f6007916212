//! Commands that are run in a container beside its own.

use bollard::exec::{CreateExecOptions, StartExecResults};
use tokio_stream::StreamExt as _;

use crate::engine::{Engine, plain};

impl Engine {
    /// Runs a command in a container to its end: its exit code, and what it has written.
    pub async fn run(&self, name: &str, command: &[String]) -> Result<(i64, String), String> {
        let options = CreateExecOptions {
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(command.to_vec()),
            ..CreateExecOptions::default()
        };
        let made = self.api.create_exec(name, options).await.map_err(|error| plain(&error))?;
        let begun = self.api.start_exec(&made.id, None).await.map_err(|error| plain(&error))?;
        let mut written = String::new();
        if let StartExecResults::Attached { mut output, .. } = begun {
            while let Some(Ok(piece)) = output.next().await {
                written.push_str(&String::from_utf8_lossy(piece.as_ref()));
            }
        }
        let ended = self.api.inspect_exec(&made.id).await.map_err(|error| plain(&error))?;
        Ok((ended.exit_code.unwrap_or(-1), written))
    }
}
