//! Runs the health check of the node's owner periodically.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use muster_agent_core::launch::value_of;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use rustix::fs::{Access, Mode};
use rustix::process::{Pid, Signal, kill_process_group};
use thiserror::Error;
use tokio::process::Command;

use super::{Finding, NodeHealth, Source};

const PROGRAM_VARIABLE: &str = "MUSTER_HEALTH_CHECK";
const INTERVAL_VARIABLE: &str = "MUSTER_HEALTH_CHECK_SECONDS";
const DEFAULT_INTERVAL: Duration = Duration::from_secs(60);
/// A check may run for one interval, but always for this long.
const MIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How much of the end of the output is searched for its last line.
const TAIL_BYTES: u64 = 4096;
const MAX_MESSAGE_CHARS: usize = 200;

const RUN_SCRIPT: TaskKind =
    TaskKind { name: "health-script", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// The settings of the owner's health check cannot be used.
#[derive(Debug, Error)]
pub enum InvalidHealthCheck {
    /// The program cannot be run.
    #[error(
        "{PROGRAM_VARIABLE}={0} is not the absolute path of an executable file; it takes no \
         arguments, so put them into a script"
    )]
    Program(String),
    /// Another account could replace the program.
    #[error(
        "the program in {PROGRAM_VARIABLE} runs as root, but other accounts can change {}; move \
         it to a folder such as /etc/muster, and let only root write to it",
        .0.display()
    )]
    Writable(PathBuf),
    /// The interval is malformed.
    #[error("{INTERVAL_VARIABLE}={0} is not a number of seconds from 1 to 65535")]
    Interval(String),
}

/// A program whose failure closes the node for new jobs.
#[derive(Debug)]
pub(in crate::agent) struct HealthScript {
    program: PathBuf,
    interval: Duration,
    timeout: Duration,
}

/// Kills a check and whatever it has started.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // The group may already be empty.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

impl HealthScript {
    /// Returns the check that the agent's variables name, if any.
    pub(in crate::agent) fn from_variables(
        variables: &[(String, String)],
    ) -> Result<Option<Self>, InvalidHealthCheck> {
        let path = value_of(variables, PROGRAM_VARIABLE).unwrap_or_default();
        if path.is_empty() {
            return Ok(None);
        }
        let program = PathBuf::from(path);
        let is_executable = rustix::fs::access(&program, Access::EXEC_OK).is_ok();
        if !program.is_absolute() || !program.is_file() || !is_executable {
            return Err(InvalidHealthCheck::Program(path.to_owned()));
        }

        let interval = match value_of(variables, INTERVAL_VARIABLE) {
            None => DEFAULT_INTERVAL,
            Some(text) => match text.parse::<u16>() {
                Ok(seconds @ 1..) => Duration::from_secs(seconds.into()),
                _ => return Err(InvalidHealthCheck::Interval(text.to_owned())),
            },
        };
        Ok(Some(Self { program, interval, timeout: interval.max(MIN_TIMEOUT) }))
    }

    /// Refuses a program through which the account of a job could become root.
    pub(in crate::agent) fn require_root_ownership(&self) -> Result<(), InvalidHealthCheck> {
        let Ok(target) = self.program.canonicalize() else {
            return Err(InvalidHealthCheck::Program(self.program.display().to_string()));
        };
        for path in self.program.ancestors().chain(target.ancestors()) {
            if !is_controlled_by_root(path) {
                return Err(InvalidHealthCheck::Writable(path.to_owned()));
            }
        }
        Ok(())
    }

    pub(in crate::agent) fn start(self, health: NodeHealth, tasks: &Tasks) {
        tasks.spawn(RUN_SCRIPT, self.run_periodically(health));
    }

    async fn run_periodically(self, health: NodeHealth) -> Result<(), Infallible> {
        loop {
            let failure = match self.run().await {
                Ok(failure) => failure,
                Err(error) => Some(format!("cannot be run: {error}")),
            };
            let describe =
                |failure| format!("The health check {} {failure}", self.program.display());
            health.set(Source::Script, failure.map(describe).map(Finding::of_script));
            tokio::time::sleep(self.interval).await;
        }
    }

    /// Runs the check once, and returns how it has failed.
    async fn run(&self) -> io::Result<Option<String>> {
        // Unlike a pipe, a file neither fills up nor stays open in the check's children.
        let output =
            File::from(rustix::fs::memfd_create("check", rustix::fs::MemfdFlags::CLOEXEC)?);
        let mut command = Command::new(&self.program);
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
        let mut child = command.process_group(0).spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        let _group = ProcessGroup(pid);

        let Ok(status) = tokio::time::timeout(self.timeout, child.wait()).await else {
            return Ok(Some(format!("has not ended within {} s", self.timeout.as_secs())));
        };
        let status = status?;
        if status.success() {
            return Ok(None);
        }
        Ok(Some(match last_line(&output)? {
            Some(line) => format!("has failed: {line}"),
            None => format!("has failed with {status}"),
        }))
    }
}

fn is_controlled_by_root(path: &Path) -> bool {
    let Ok(metadata) = fs::symlink_metadata(path) else { return false };
    let mode = Mode::from_raw_mode(metadata.mode());
    // In a sticky directory, others cannot replace the entries of root.
    let is_sticky = metadata.is_dir() && mode.contains(Mode::SVTX);
    let is_writable = mode.intersects(Mode::WGRP | Mode::WOTH);
    metadata.uid() == 0 && (metadata.is_symlink() || is_sticky || !is_writable)
}

fn last_line(output: &File) -> io::Result<Option<String>> {
    let start = output.metadata()?.len().saturating_sub(TAIL_BYTES);
    let mut tail = [0; TAIL_BYTES as usize];
    let length = output.read_at(&mut tail, start)?;
    let text = String::from_utf8_lossy(&tail[..length]);
    let Some(line) = text.trim().lines().next_back() else { return Ok(None) };
    let printable = line.trim_end_matches('.').chars().filter(|c| !c.is_control());
    Ok(Some(printable.take(MAX_MESSAGE_CHARS).collect()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn read(program: &str, seconds: &str) -> Result<Option<HealthScript>, InvalidHealthCheck> {
        let variables = [(PROGRAM_VARIABLE, program), (INTERVAL_VARIABLE, seconds)];
        HealthScript::from_variables(&variables.map(|(name, value)| (name.into(), value.into())))
    }

    #[test]
    fn unusable_settings_are_refused() {
        for program in ["true", "/bin/true --fast", "/etc/passwd", "/bin"] {
            assert!(matches!(read(program, "1"), Err(InvalidHealthCheck::Program(_))), "{program}");
        }
        for seconds in ["0", "1m", "-1", ""] {
            assert!(matches!(read("/bin/true", seconds), Err(InvalidHealthCheck::Interval(_))));
        }
        assert!(read("", "1").unwrap().is_none());
    }

    #[test]
    fn a_program_that_other_accounts_can_replace_is_not_run_as_root() {
        let check = |program: &Path| {
            read(program.to_str().unwrap(), "1").unwrap().unwrap().require_root_ownership()
        };
        // In a user namespace, the system's files appear to belong to another account.
        let belongs_to_root = fs::metadata("/bin/true").unwrap().uid() == 0;
        assert_eq!(check(Path::new("/bin/true")).is_ok(), belongs_to_root);

        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        fs::write(&file, "#!/bin/sh").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o757)).unwrap();
        assert!(matches!(check(&file), Err(InvalidHealthCheck::Writable(path)) if path == file));

        let link = folder.path().join("link");
        symlink("/bin/true", &link).unwrap();
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o775)).unwrap();
        assert!(matches!(check(&link), Err(InvalidHealthCheck::Writable(_))));
    }

    #[tokio::test]
    async fn the_exit_status_decides() {
        let run = async |program| read(program, "1").unwrap().unwrap().run().await.unwrap();
        assert_eq!(run("/bin/true").await, None);
        assert_eq!(run("/bin/false").await.unwrap(), "has failed with exit status: 1");
    }
}
