//! Runs the tests of all binaries from one queue, each in a process of its own.
//!
//! Unlike `cargo test`, this leaves no core idle at the end of each binary, knows each test's time,
//! and can tell a skipped test from one that passed.

mod disk;
mod list;
mod process;
mod times;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fmt, thread};

use self::list::Test;
pub(crate) use self::list::Tier;
use self::process::{Finished, Launcher, Outcome};
use self::times::Times;
use crate::Findings;
use crate::skips::Skips;

/// The module of the soak test, which is a part of `verify` on its own.
const SOAK_MODULE: &str = "soak::";
/// How long the output may be silent before it names the tests that are running.
const SILENCE_LIMIT: Duration = Duration::from_secs(60);

/// The tests that a run includes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selection {
    /// This tier and the faster ones, without the soak test.
    UpTo(Tier),
    Soak,
}

impl Selection {
    fn includes(self, test: &Test) -> bool {
        let is_soak = test.name.starts_with(SOAK_MODULE);
        match self {
            Self::UpTo(tier) => test.tier <= tier && !is_soak,
            Self::Soak => is_soak,
        }
    }
}

pub(crate) struct Run<'a> {
    /// The cargo arguments that build the tests and the programs that they start.
    pub(crate) build: &'a str,
    pub(crate) selection: Selection,
    /// Arguments of libtest, such as parts of names and `--skip`.
    pub(crate) filters: &'a [String],
    pub(crate) variables: Vec<(&'static str, OsString)>,
}

/// The results of all runs of one `verify`.
#[derive(Default)]
pub(crate) struct Results {
    passed: usize,
    failed: usize,
    skipped: usize,
    pub(crate) skips: Skips,
}

impl Results {
    pub(crate) fn is_empty(&self) -> bool {
        self.passed + self.failed + self.skipped == 0
    }
}

impl fmt::Display for Results {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} passed, {} failed, {} skipped",
            self.passed, self.failed, self.skipped
        )
    }
}

/// Returns `MUSTER_TEST_BINARY`, or else builds the binaries and returns `muster`.
pub(crate) fn program_under_test(root: &Path, build: &str) -> Result<PathBuf, String> {
    if let Some(named) = std::env::var_os("MUSTER_TEST_BINARY") {
        return Ok(named.into());
    }
    list::build(root, build)?.muster.ok_or_else(|| "cargo has not built muster".into())
}

/// Builds and runs the selected tests, and returns a finding for each that failed.
pub(crate) fn run(root: &Path, run: Run<'_>, results: &mut Results) -> Result<Findings, String> {
    let build = list::build(root, run.build)?;
    let matching = list::tests(&build.test_binaries, run.filters)?;
    let (mut tests, others): (Vec<_>, Vec<_>) =
        matching.into_iter().partition(|test| run.selection.includes(test));

    let mut times = Times::read(&root.join("target/test-times.tsv"));
    // Slow tests start first, so that none of them runs alone at the end. Without a recorded time,
    // the tier is the best estimate.
    tests.sort_by_key(|test| Reverse(times.of(test).unwrap_or(test.tier.typical_time())));
    let (alone, overlapping): (Vec<_>, Vec<_>) = tests.iter().partition(|test| test.runs_alone);

    let mut variables = run.variables;
    // Otherwise each test would ask cargo for these.
    variables.push(("INSTA_WORKSPACE_ROOT", root.into()));
    if let Some(muster) = build.muster
        && std::env::var_os("MUSTER_TEST_BINARY").is_none()
    {
        variables.push(("MUSTER_TEST_BINARY", muster.into()));
    }
    let launcher = Launcher::new(variables)?;

    let shows_all_output = run.selection == Selection::Soak
        || run.filters.iter().any(|filter| filter == "--nocapture" || filter == "--show-output");
    let mut findings = Vec::new();
    let mut record = |test: &Test, finished: Finished| {
        let seconds = finished.time.as_secs_f64();
        println!("{:<7} {seconds:6.1} s  {test}", finished.outcome.label());
        if shows_all_output || finished.outcome == Outcome::Failed {
            println!("{}", finished.output.trim());
        }
        match &finished.outcome {
            Outcome::Passed => results.passed += 1,
            Outcome::Failed => {
                results.failed += 1;
                findings.push(format!("{test} failed:\n{}", finished.failure_excerpt()));
            }
            Outcome::Skipped { records } => {
                results.skipped += 1;
                results.skips.add(&test.to_string(), records);
            }
        }
        times.record(test, finished.time);
    };
    run_queue(&launcher, &overlapping, parallelism()?, &mut record)?;
    run_queue(&launcher, &alone, 1, &mut record)?;

    print!("{}", times.slowest(&tests));
    times.write()?;
    if run.selection == Selection::UpTo(Tier::Verify) && !others.is_empty() {
        println!("{} long tests were ignored; the parts `*long-tests` run them", others.len());
    }
    Ok(findings)
}

/// Returns how many tests run at once: more than there are cores, because most of them spend their
/// time waiting for processes.
fn parallelism() -> Result<usize, String> {
    let Ok(text) = std::env::var("RUST_TEST_THREADS") else {
        return Ok(thread::available_parallelism().map_or(4, |cores| cores.get() * 2));
    };
    match text.parse() {
        Ok(count) if count > 0 => Ok(count),
        _ => Err(format!("RUST_TEST_THREADS is {text:?}; set it to a positive number")),
    }
}

enum Event<'a> {
    Started(&'a Test),
    Finished(&'a Test, Finished),
}

/// Runs the tests in their order, `parallelism` at a time. Stops early if a test fails on a full
/// disk.
fn run_queue(
    launcher: &Launcher,
    tests: &[&Test],
    parallelism: usize,
    record: &mut impl FnMut(&Test, Finished),
) -> Result<(), String> {
    let next = &AtomicUsize::new(0);
    let (sender, events) = mpsc::channel();

    thread::scope(|scope| {
        for _ in 0..parallelism {
            let sender = sender.clone();
            scope.spawn(move || {
                while let Some(test) = tests.get(next.fetch_add(1, Ordering::Relaxed)) {
                    // The receiver outlives the threads.
                    let _ = sender.send(Event::Started(test));
                    let _ = sender.send(Event::Finished(test, launcher.run(test)));
                }
            });
        }
        drop(sender);

        let mut running = BTreeSet::new();
        let mut result = Ok(());
        loop {
            match events.recv_timeout(SILENCE_LIMIT) {
                Ok(Event::Started(test)) => {
                    running.insert(test.to_string());
                }
                Ok(Event::Finished(test, finished)) => {
                    running.remove(&test.to_string());
                    if finished.outcome == Outcome::Failed
                        && let Err(error) = disk::check_free_space()
                    {
                        next.store(tests.len(), Ordering::Relaxed);
                        result = Err(error);
                    }
                    record(test, finished);
                }
                Err(RecvTimeoutError::Timeout) => {
                    for test in &running {
                        println!("still running: {test}");
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return result,
            }
        }
    })
}
