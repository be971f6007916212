//! Runs the tests of all binaries from one queue, each in a process of its own.
//!
//! Unlike `cargo test`, this leaves no core idle at the end of each binary, knows each test's time,
//! and can tell a skipped test from one that passed.

mod change;
mod coverage;
mod deadline;
mod disk;
mod list;
mod plan;
mod process;
mod queue;
mod tables;
mod times;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use self::change::Change;
pub(crate) use self::deadline::{Deadline, time_before_start};
use self::list::Test;
pub(crate) use self::list::Tier;
use self::plan::{Planned, Stage};
use self::process::{Finished, Launcher, Outcome};
use self::tables::Tables;
use self::times::Times;
use crate::Findings;
use crate::skips::Skips;

/// The module of the soak test, which is a part of `verify` on its own.
const SOAK_MODULE: &str = "soak::";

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

/// Limits a run to the required core, and to the further tests that end before a deadline.
pub(crate) struct Budget {
    pub(crate) deadline: Deadline,
    /// The commit on which the change is based, if it was named.
    pub(crate) base: Option<String>,
}

pub(crate) struct Run<'a> {
    /// The cargo arguments that build the tests and the programs that they start.
    pub(crate) build: &'a str,
    pub(crate) selection: Selection,
    /// Arguments of libtest, such as parts of names and `--skip`.
    pub(crate) filters: &'a [String],
    pub(crate) variables: Vec<(&'static str, OsString)>,
    pub(crate) budget: Option<&'a Budget>,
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
    let tables = Tables::committed()?;
    // Only a run of all packages without filters knows every test.
    if run.budget.is_some() && run.filters.is_empty() {
        let stale = tables.stale_patterns(&matching);
        if !stale.is_empty() {
            return Ok(stale);
        }
    }
    let (tests, others): (Vec<_>, Vec<_>) =
        matching.into_iter().partition(|test| run.selection.includes(test));

    let times_file = root.join("target/test-times.tsv");
    let mut times = Times::read(&times_file);
    let plan = match run.budget {
        Some(budget) => {
            let change = Change::read(root, budget.base.as_deref())?;
            plan::by_priority(&tests, &times, &tables, &change)
        }
        None => plan::whole(&tests, &times),
    };
    let deadline = run.budget.map(|budget| budget.deadline);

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
    let mut completed = BTreeSet::new();
    let mut is_core_late = false;
    queue::run(&launcher, &plan, deadline, &mut |planned: &Planned<'_>, finished: Finished| {
        let test = planned.test;
        let seconds = finished.time.as_secs_f64();
        println!("{:<7} {seconds:6.1} s  {test}", finished.outcome.label());
        if shows_all_output || matches!(finished.outcome, Outcome::Failed | Outcome::Stopped) {
            println!("{}", finished.output.trim());
        }
        is_core_late |= planned.stage == Stage::Required
            && deadline.is_some_and(|deadline| deadline.remaining().is_zero());
        match &finished.outcome {
            Outcome::Stopped => return,
            Outcome::Passed => {
                results.passed += 1;
                // A failure or a skip says nothing about how long the test usually takes.
                times.record(test, finished.time);
            }
            Outcome::Failed => {
                results.failed += 1;
                findings.push(format!("{test} failed:\n{}", finished.failure_excerpt()));
            }
            Outcome::Skipped { records } => {
                results.skipped += 1;
                results.skips.add(&test.to_string(), records);
            }
        }
        completed.insert(test.to_string());
    })?;

    let completed_tests = tests.iter().filter(|test| completed.contains(&test.to_string()));
    println!("the slowest tests ({} has all times):", times_file.display());
    print!("{}", times.slowest(completed_tests));
    times.write(&times_file)?;
    if deadline.is_some() {
        print!("{}", coverage::report(&plan, &completed));
    }
    if is_core_late {
        println!("warning: the required tests have ended after the deadline");
    }
    if run.selection == Selection::UpTo(Tier::Verify) && !others.is_empty() {
        println!("{} long tests were ignored; the parts `*long-tests` run them", others.len());
    }
    Ok(findings)
}
