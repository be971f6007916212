//! Runs one test in a process of its own.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Child, ExitStatus};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::deadline::Deadline;
use super::list::{Test, Tier};
use crate::skips::SKIPS_VARIABLE;

/// libtest also exits with 0 if the name matches no test, or if the test calls `exit`.
const PASSED: &str = "test result: ok. 1 passed;";
const PANICKED: &str = " panicked at ";
/// A test below the long tier hangs if it takes longer than this, even if it has to wait for the
/// download of an environment.
const TIME_LIMIT: Duration = Duration::from_secs(20 * 60);
/// Limits for the part of a failed test's output that is repeated at the end of a run.
const EXCERPT_LINES: usize = 70;
const EXCERPT_LINE_CHARS: usize = 300;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Failed,
    /// The deadline came first, so the test has no result.
    Stopped,
    /// The test called `skip!`, for all of its checks or for some.
    Skipped {
        records: String,
    },
}

impl Outcome {
    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::Passed => "ok",
            Self::Failed => "FAILED",
            Self::Stopped => "stopped",
            Self::Skipped { .. } => "skipped",
        }
    }
}

pub(super) struct Finished {
    pub(super) outcome: Outcome,
    pub(super) time: Duration,
    /// Everything that the test and its children printed.
    pub(super) output: String,
}

impl Finished {
    /// Returns the output from the first panic on, without its middle if it is long. The viewer of
    /// a CI log may show only the last of thousands of lines.
    pub(super) fn failure_excerpt(&self) -> String {
        let lines: Vec<&str> = self.output.lines().collect();
        let panic = lines.iter().position(|line| line.contains(PANICKED));
        let first = panic.unwrap_or(lines.len().saturating_sub(EXCERPT_LINES));

        let mut lines = lines[first..].to_vec();
        // The end shows how far the programs of a test have come before a wait timed out.
        if lines.len() > EXCERPT_LINES {
            let middle = EXCERPT_LINES / 2..=lines.len() - EXCERPT_LINES / 2;
            drop(lines.splice(middle, ["[...]"]));
        }

        let mut excerpt = String::new();
        for line in lines {
            excerpt.extend(line.chars().take(EXCERPT_LINE_CHARS));
            excerpt.push('\n');
        }
        excerpt
    }
}

pub(super) struct Launcher {
    variables: Vec<(&'static str, OsString)>,
    /// A temporary directory for the output and the skips of each test.
    directory: PathBuf,
    next_id: AtomicUsize,
}

impl Launcher {
    pub(super) fn new(variables: Vec<(&'static str, OsString)>) -> Result<Self, String> {
        let directory = crate::root().join(format!("target/tmp/verify-{}", std::process::id()));
        // An interrupted run with the same process id may have left it behind.
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory)
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        Ok(Self { variables, directory, next_id: AtomicUsize::new(0) })
    }

    pub(super) fn run(&self, test: &Test, deadline: Option<Deadline>) -> Finished {
        let started = Instant::now();
        let (outcome, output) = match self.run_process(test, deadline) {
            Ok(result) => result,
            Err(error) => (Outcome::Failed, format!("the test cannot be run: {error}")),
        };
        Finished { outcome, time: started.elapsed(), output }
    }

    fn run_process(
        &self,
        test: &Test,
        deadline: Option<Deadline>,
    ) -> io::Result<(Outcome, String)> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let output_path = self.directory.join(format!("{id}.output"));
        let skips_path = self.directory.join(format!("{id}.skips"));
        // A pipe would stay open for as long as any daemon that the test has left behind.
        let output_file = File::options().create(true).append(true).open(&output_path)?;
        File::create(&skips_path)?;

        let mut command = test.binary.command();
        // `--include-ignored` also selects the harness's long timeout. Quick tests need it here,
        // because they share the cores with trainings.
        command.args(["--exact", &test.name, "--include-ignored", "--nocapture", "--color=never"]);
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.stdout(output_file.try_clone()?).stderr(output_file);
        // Without the variable a skip is a failure, as it is under `cargo test`.
        if test.tier == Tier::Quick {
            command.env_remove(SKIPS_VARIABLE);
        } else {
            command.env(SKIPS_VARIABLE, &skips_path);
        }
        let own_limit = if test.tier == Tier::Long { Duration::MAX } else { TIME_LIMIT };
        let remaining = deadline.map_or(Duration::MAX, Deadline::remaining);
        let limit = own_limit.min(remaining);
        let status = wait_or_kill(&mut command.spawn()?, limit)?;

        let output = String::from_utf8_lossy(&fs::read(output_path)?).into_owned();
        let Some(status) = status else {
            // A test that has panicked has its result, even if its clean-up is still running.
            if remaining < own_limit && !output.contains(PANICKED) {
                return Ok((Outcome::Stopped, output));
            }
            let reason = format!("the test was killed after {} s", limit.as_secs());
            return Ok((Outcome::Failed, format!("{}\n{reason}", output.trim_end())));
        };
        if !status.success() || !output.contains(PASSED) {
            return Ok((Outcome::Failed, format!("{}\n{status}", output.trim_end())));
        }
        let records = fs::read_to_string(skips_path)?;
        let outcome =
            if records.is_empty() { Outcome::Passed } else { Outcome::Skipped { records } };
        Ok((outcome, output))
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Waits for a process to exit. Returns `None` if it had to be killed because it reached the limit.
#[expect(clippy::disallowed_methods, reason = "the standard library has no wait with a timeout")]
fn wait_or_kill(child: &mut Child, limit: Duration) -> io::Result<Option<ExitStatus>> {
    let started = Instant::now();
    while started.elapsed() < limit {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        std::thread::sleep(EXIT_POLL_INTERVAL);
    }

    // A killed test cannot stop its daemons.
    let descendants = descendants(&child.id().to_string());
    child.kill()?;
    child.wait()?;
    // Some of them may have exited since.
    crate::command("sh")
        .args(["-c", "kill -KILL \"$@\" 2>/dev/null", "sh"])
        .args(descendants)
        .status()?;
    Ok(None)
}

/// Returns the ids of the processes that a process has started, directly or indirectly.
fn descendants(process: &str) -> Vec<String> {
    let mut found = Vec::new();
    // Processes and threads may exit at any moment.
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else { return found };
    for thread in threads.flatten() {
        let Ok(children) = fs::read_to_string(thread.path().join("children")) else { continue };
        for child in children.split_whitespace() {
            found.push(child.to_owned());
            found.extend(descendants(child));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_excerpt_of_a_failure_begins_at_the_panic_or_shows_the_end() {
        let excerpt = |output: String| {
            Finished { outcome: Outcome::Failed, time: Duration::ZERO, output }.failure_excerpt()
        };
        let noise = "noise\n".repeat(2 * EXCERPT_LINES);

        let panic = "thread 'a' panicked at a.rs:1:1:\nthe reason\n";
        let panicked = excerpt(format!("{noise}{panic}{noise}the last line"));
        assert!(panicked.starts_with(panic), "{panicked}");
        assert!(panicked.ends_with("noise\nthe last line\n"), "{panicked}");
        assert_eq!(panicked.lines().count(), EXCERPT_LINES);

        let killed = excerpt(format!("{noise}the test was killed"));
        assert!(killed.ends_with("noise\nthe test was killed\n"), "{killed}");
    }

    #[test]
    fn a_process_is_killed_only_if_it_reaches_the_limit() {
        let mut hanging = crate::command("sleep").arg("600").spawn().unwrap();
        assert_eq!(wait_or_kill(&mut hanging, Duration::from_millis(20)).unwrap(), None);
        assert!(hanging.try_wait().unwrap().is_some());

        let mut failing = crate::command("false").spawn().unwrap();
        let status = wait_or_kill(&mut failing, TIME_LIMIT).unwrap();
        assert_eq!(status.unwrap().code(), Some(1));
    }

    #[test]
    fn the_daemons_of_a_killed_test_are_killed_too() {
        use std::io::Read as _;

        let mut shell = crate::command("sh");
        shell.args(["-c", "setsid sh -c 'sleep 600 & printf x; wait' & wait"]);
        let mut child = shell.stdout(std::process::Stdio::piped()).spawn().unwrap();
        let mut output = child.stdout.take().unwrap();
        output.read_exact(&mut [0]).unwrap();

        assert_eq!(wait_or_kill(&mut child, Duration::ZERO).unwrap(), None);
        // The pipe ends only when all three processes have.
        assert_eq!(output.read(&mut [0]).unwrap(), 0);
    }
}
