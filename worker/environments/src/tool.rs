//! Runs python, pip and uv. Streams their output line by line, and kills the whole process group on
//! a timeout or cancellation.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use muster_privileges::{Confinement, spawn_group};

use crate::cancel::Cancel;
use crate::error::{Error, Output};
use crate::lock::BuildLock;
use crate::machine::Variables;
use crate::process::ProcessId;
use crate::progress::PROGRESS_INTERVAL;

/// The number of output lines kept for an error message.
const OUTPUT_TAIL_LINES: usize = 20;

/// Longer lines are split, to bound the memory that a tool's output can take.
const MAX_LINE_BYTES: u64 = 16 * 1024;

/// A program to run.
pub(crate) struct Tool<'a> {
    pub(crate) program: &'a Path,
    pub(crate) arguments: Vec<OsString>,
    pub(crate) variables: &'a Variables,
    /// The working directory. It is not inherited, because uv and pip look for configuration there.
    pub(crate) folder: &'a Path,
    pub(crate) cancel: &'a Cancel,
    /// A lock that the tool inherits and holds until it exits.
    pub(crate) lock: Option<&'a BuildLock>,
    pub(crate) timeout: Option<Duration>,
    /// The account to run as, if not this process's user.
    pub(crate) confinement: Option<&'a Confinement>,
}

/// An event of a running tool.
pub(crate) enum Event<'a> {
    /// A line of standard output or standard error.
    Line(&'a str),
    /// No output arrived within the progress interval.
    Tick,
}

/// The result of running a tool.
#[derive(Debug)]
pub(crate) struct ToolExit {
    pub(crate) status: ExitStatus,
    pub(crate) timed_out: bool,
    /// The last lines.
    pub(crate) output: Output,
}

impl ToolExit {
    pub(crate) fn success(&self) -> bool {
        self.status.success() && !self.timed_out
    }

    /// The exit status in words.
    pub(crate) fn status_text(&self) -> String {
        if self.timed_out {
            return "it took too long and was killed".to_owned();
        }
        match (self.status.code(), self.status.signal()) {
            (Some(code), _) => format!("exit status {code}"),
            (None, Some(signal)) => format!("killed by signal {signal}"),
            (None, None) => self.status.to_string(),
        }
    }
}

impl Tool<'_> {
    /// Runs the tool to completion. A non-zero exit status is not an error here.
    pub(crate) fn run(self, observe: &mut dyn FnMut(Event<'_>)) -> Result<ToolExit, Error> {
        self.cancel.check()?;
        let failed = |error| Error::io("run", self.program)(error);
        let (reader, writer) = io::pipe().map_err(failed)?;

        // A confined tool must not write to the lock, which names a process to kill. If it outlives
        // its builder, it reaches only the folder that the next build discards.
        let stdin = match self.lock {
            Some(lock) if self.confinement.is_none() => Stdio::from(lock.share().map_err(failed)?),
            _ => Stdio::null(),
        };

        let mut command = Command::new(self.program);
        command
            .args(&self.arguments)
            .env_clear()
            .envs(self.variables)
            .current_dir(self.folder)
            .stdin(stdin)
            .stdout(writer.try_clone().map_err(failed)?)
            .stderr(writer);

        let mut child = spawn_group(&mut command, self.confinement).map_err(failed)?;
        // The command holds the write ends of the pipe, which would keep the reader from seeing
        // EOF.
        drop(command);
        let group = ProcessId::of(child.id());
        if let Some(lock) = self.lock {
            lock.record_tool(group);
        }

        // The channel is bounded, so a tool blocks if it writes faster than its output is read.
        let (sender, receiver) = sync_channel(64);
        thread::spawn(move || read_lines(reader, &sender));
        let (output, timed_out) = self.forward_output(&receiver, group, observe);
        let status = child.wait().map_err(failed)?;
        if let Some(lock) = self.lock {
            lock.record_tool(None);
        }

        self.cancel.check()?;
        Ok(ToolExit { status, timed_out, output })
    }

    /// Forwards the output until the pipe closes. Returns the last lines and whether the tool
    /// timed out.
    fn forward_output(
        &self,
        receiver: &Receiver<String>,
        group: Option<ProcessId>,
        observe: &mut dyn FnMut(Event<'_>),
    ) -> (Output, bool) {
        let start = Instant::now();
        let mut tail = VecDeque::with_capacity(OUTPUT_TAIL_LINES);
        let mut timed_out = false;
        loop {
            match receiver.recv_timeout(PROGRESS_INTERVAL) {
                Ok(line) => {
                    observe(Event::Line(&line));
                    if !line.trim().is_empty() {
                        if tail.len() == OUTPUT_TAIL_LINES {
                            tail.pop_front();
                        }
                        tail.push_back(line);
                    }
                }
                Err(RecvTimeoutError::Timeout) => observe(Event::Tick),
                Err(RecvTimeoutError::Disconnected) => break,
            }

            let is_overdue = self.timeout.is_some_and(|timeout| start.elapsed() > timeout);
            timed_out |= is_overdue;
            if (is_overdue || self.cancel.is_cancelled())
                && let Some(group) = group
            {
                group.kill_group();
            }
        }

        (Output(tail.into()), timed_out)
    }
}

fn read_lines(reader: impl Read, sender: &SyncSender<String>) {
    let mut reader = BufReader::new(reader);
    let mut line = Vec::new();
    loop {
        line.clear();
        match reader.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
        let text = String::from_utf8_lossy(&line);
        if sender.send(text.trim_end().to_owned()).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Machine;

    fn shell(
        script: &str,
        cancel: &Cancel,
        timeout: Option<Duration>,
    ) -> (Result<ToolExit, Error>, Vec<String>) {
        let variables = Machine::from_process().for_tools();
        let mut lines = Vec::new();
        let exit = Tool {
            program: Path::new("/bin/sh"),
            arguments: vec!["-c".into(), script.into()],
            variables: &variables,
            folder: Path::new("/"),
            cancel,
            lock: None,
            timeout,
            confinement: None,
        }
        .run(&mut |event| {
            if let Event::Line(line) = event {
                lines.push(line.to_owned());
            }
        });
        (exit, lines)
    }

    #[test]
    fn both_outputs_are_read_line_by_line_and_the_status_is_told() {
        let (exit, lines) = shell("echo one; echo two >&2; pwd; exit 3", &Cancel::default(), None);
        let exit = exit.expect("it ran");
        assert_eq!(lines, ["one", "two", "/"]);
        assert_eq!(exit.status_text(), "exit status 3");
        assert_eq!(exit.output.0, lines);
    }

    #[test]
    fn only_the_last_lines_are_kept() {
        let (exit, lines) = shell("seq 1 100", &Cancel::default(), None);
        assert_eq!(lines.len(), 100);
        let tail = exit.expect("it ran").output.0;
        assert_eq!((tail.len(), tail[0].as_str()), (OUTPUT_TAIL_LINES, "81"));
    }

    #[test]
    fn a_tool_that_takes_too_long_is_killed_with_its_children() {
        let timeout = Some(Duration::from_millis(300));
        let (exit, _) = shell("sleep 600 & sleep 600", &Cancel::default(), timeout);
        let exit = exit.expect("it ran");
        assert!(!exit.success());
        assert!(exit.timed_out);
    }

    #[test]
    fn a_cancelled_tool_is_killed() {
        let cancel = Cancel::default();
        let canceller = cancel.clone();
        let variables = Machine::from_process().for_tools();
        let result = Tool {
            program: Path::new("/bin/sh"),
            arguments: vec!["-c".into(), "echo started; sleep 600".into()],
            variables: &variables,
            folder: Path::new("/"),
            cancel: &cancel,
            lock: None,
            timeout: None,
            confinement: None,
        }
        .run(&mut |event| {
            if matches!(event, Event::Line("started")) {
                canceller.cancel();
            }
        });
        assert!(matches!(result, Err(Error::Cancelled)), "{result:?}");
    }

    #[test]
    fn a_program_that_is_not_there_is_named() {
        let variables = Variables::new();
        let error = Tool {
            program: Path::new("/nonexistent/python"),
            arguments: Vec::new(),
            variables: &variables,
            folder: Path::new("/"),
            cancel: &Cancel::default(),
            lock: None,
            timeout: None,
            confinement: None,
        }
        .run(&mut |_| {})
        .expect_err("no such program");
        assert!(error.to_string().contains("/nonexistent/python"), "{error}");
    }
}
