//! The messages between a command and the tasks of its job's step, one line of JSON each.
//!
//! They travel through the standard input and output of `srun`. Unlike files on a shared file
//! system, they arrive at once and are not stored.

use std::io::{self, Write};

use serde::{Deserialize, Serialize};

/// The file in a job's directory with the token by which further nodes join.
pub const JOIN_TOKEN_FILE: &str = "join-token";

/// A message to all tasks.
#[derive(Serialize, Deserialize)]
pub enum ToTasks {
    /// The coordinator listens at this URL.
    Join { coordinator: String },
    /// The variables that a command's program inherits.
    Variables { id: String, variables: Vec<(String, String)> },
    /// A command has received the signal that announces the time limit.
    TimeLimit,
    /// A command cannot reach the coordinator. It starts the step again once all tasks have ended.
    Unreachable,
}

/// A message to the command that starts the step.
#[derive(Debug, Serialize, Deserialize)]
pub enum FromTask {
    /// The coordinator listens at this URL, and admits agents.
    Listening { coordinator: String },
    /// The task's agent has a session with the coordinator.
    Connected,
    /// The task's node has GPUs that it does not offer, because nothing has named them.
    HiddenGpus,
    /// The task ends with an error.
    Failed { message: String },
}

/// Writes a message as one line.
pub fn send(mut to: impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    to.write_all(&line)?;
    to.flush()
}
