//! Runs `muster fetch-model` and follows its reports.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use muster_disk::human_size;
use muster_privileges::{Confinement, spawn_group};
use serde::de::DeserializeOwned;

use crate::provide::Node;
use crate::task::{Report, Task};

/// An ONNX model may name a file for each of thousands of tensors.
const MAX_REPORT_BYTES: u64 = 1 << 20;

/// Why a task has no result.
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    #[error("{0}")]
    Failed(String),
    /// Another attempt would fail in the same way.
    #[error("{0}")]
    Permanent(String),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("`muster fetch-model` has crashed")]
    Crashed,
    #[error("no replica needs it any more")]
    Cancelled,
}

/// How a task is run.
pub(crate) struct Child<'a> {
    pub(crate) node: &'a Node<'a>,
    pub(crate) confinement: Option<Confinement>,
    /// The beginning of its progress messages.
    pub(crate) activity: String,
}

impl Child<'_> {
    pub(crate) fn run<T: DeserializeOwned>(&self, task: &Task) -> Result<T, TaskError> {
        self.run_with_input(task, |_, _| Some(()))
    }

    /// `feed` writes the input that follows the task, until its second argument becomes true. The
    /// task fails if it returns `None`.
    pub(crate) fn run_with_input<T: DeserializeOwned>(
        &self,
        task: &Task,
        feed: impl FnOnce(ChildStdin, &AtomicBool) -> Option<()> + Send,
    ) -> Result<T, TaskError> {
        let line = serde_json::to_string(task).map_err(io::Error::from)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("muster").arg(crate::COMMAND).current_dir("/").env_clear();
        command.envs(self.node.variables.iter().cloned());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());

        let mut child = spawn_group(&mut command, self.confinement.as_ref())?;
        let mut input = child.stdin.take().expect("it is piped");
        let output = child.stdout.take().expect("it is piped");
        let is_abandoned = &AtomicBool::new(false);
        thread::scope(|scope| {
            let feeder = scope.spawn(move || {
                writeln!(input, "{line}").ok()?;
                feed(input, is_abandoned)
            });
            let result = self.follow(output);
            is_abandoned.store(true, Ordering::Relaxed);
            let _ = child.kill();
            child.wait()?;
            match (result, feeder.join()) {
                (Ok(_), Ok(None) | Err(_)) => {
                    Err(TaskError::Failed("its input ended early".into()))
                }
                (result, _) => result,
            }
        })
    }

    fn follow<T: DeserializeOwned>(&self, output: ChildStdout) -> Result<T, TaskError> {
        let mut output = BufReader::new(output);
        let mut shown = String::new();
        let mut is_permanent = false;
        while !(self.node.is_cancelled)() {
            let mut line = String::new();
            output.by_ref().take(MAX_REPORT_BYTES).read_line(&mut line)?;
            let text = match serde_json::from_str::<Report<T>>(&line) {
                Ok(Report::Done(answer)) => return Ok(answer),
                Ok(Report::Permanent) => {
                    is_permanent = true;
                    continue;
                }
                Ok(Report::Failed(reason)) if is_permanent => {
                    return Err(TaskError::Permanent(one_line(&reason)));
                }
                Ok(Report::Failed(reason)) => return Err(TaskError::Failed(one_line(&reason))),
                Ok(Report::Progress { done: 0, .. }) => self.activity.clone(),
                Ok(Report::Progress { done, total }) if done <= total => {
                    format!("{}: {} of {}", self.activity, human_size(done), human_size(total))
                }
                Ok(Report::Progress { done, .. }) => {
                    format!("{}: {}", self.activity, human_size(done))
                }
                Err(_) => return Err(TaskError::Crashed),
            };
            if text != shown {
                shown.clone_from(&text);
                (self.node.progress)(text);
            }
        }
        Err(TaskError::Cancelled)
    }
}

fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ").trim().to_owned()
}
