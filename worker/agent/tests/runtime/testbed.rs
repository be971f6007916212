//! Runs a minimal agent in a separate process, so that tests can kill it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Instant;

use crate::remote::{AgentMessage, Call, Options};
use crate::traces::TEST_TIMEOUT;

pub(crate) struct Testbed {
    child: Child,
    calls: Option<ChildStdin>,
    messages: Receiver<AgentMessage>,
}

impl Testbed {
    /// Starts an agent, as another user if one is named.
    pub(crate) fn start(options: &Options, user: Option<u32>) -> Self {
        let mut command = Command::new(&options.shim);
        command
            .arg("agent")
            .arg(serde_json::to_string(options).expect("options are plain data"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        if let Some(user) = user {
            command.uid(user).gid(user).current_dir("/");
        }
        let mut child = command.spawn().expect("the testbed is built");
        let (sender, messages) = sync_channel(4096);
        let out = child.stdout.take().expect("it was asked to be a pipe");
        // The thread ends when the agent exits.
        std::thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                // Ignore a partial line from a killed agent.
                if let Ok(message) = serde_json::from_str(&line)
                    && sender.send(message).is_err()
                {
                    return;
                }
            }
        });
        let calls = child.stdin.take();
        Self { child, calls, messages }
    }

    pub(crate) fn call(&mut self, call: &Call) {
        let mut line = serde_json::to_string(call).expect("calls are plain data");
        line.push('\n');
        let calls = self.calls.as_mut().expect("it is open until the end");
        // The agent may have been killed.
        let _ = calls.write_all(line.as_bytes());
    }

    /// Returns the next message, or `None` once the agent has exited.
    pub(crate) fn next(&self) -> Option<AgentMessage> {
        match self.messages.recv_timeout(TEST_TIMEOUT) {
            Ok(message) => Some(message),
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => {
                panic!("timed out waiting for a message from the agent")
            }
        }
    }

    /// Returns the messages that arrive before `deadline`.
    pub(crate) fn until(&self, deadline: Instant) -> Vec<AgentMessage> {
        let mut received = Vec::new();
        while let Some(remaining) = deadline.checked_duration_since(Instant::now()) {
            match self.messages.recv_timeout(remaining) {
                Ok(message) => received.push(message),
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        received
    }

    pub(crate) fn kill(&mut self) {
        self.child.kill().expect("it is ours");
        self.child.wait().expect("it has ended");
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
