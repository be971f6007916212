//! Runs the parts of the verification in order, and reports how long each took.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::skips::Skips;
use crate::{Findings, sim};

/// The latest release, whose data, commands and members must keep working.
const RELEASED_COMMIT: &str = "9398f92";
/// The number of waiting jobs, of 100 replicas each, under which leadership must stay stable. Runs
/// without `--all` use fewer.
const WAITING_JOBS: &str = "1150";
/// The torch versions whose clients are tested against our store: the last with the old protocol,
/// the first with the current one, one in between, and the newest.
const TORCH_VERSIONS: &str = "2.1.2,2.2.2,2.6.0,2.15.0";
/// The length of the soak test, unless `MUSTER_SOAK_SECONDS` is set.
const SOAK_SECONDS: &str = "1800";
/// The seeds that the optimised simulator runs.
const SEED_RANGE: &str = "0..3000";

/// Which runs include a part, besides those that name it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Runs {
    Every,
    /// Only runs without `--all`, because a slow part covers it.
    Quick,
    /// Only runs with `--all`.
    All,
}

enum Action {
    /// Runs cargo with these arguments, which are separated by spaces.
    Cargo(&'static str),
    /// Like `Cargo`, for tests that record skips and accept filters.
    Tests(&'static str),
    /// Like `Tests`, with the settings that enable the long tests.
    LongTests(&'static str),
    /// Like `LongTests`, with the variable that enables the soak test.
    Soak(&'static str),
    Function(fn(&Path) -> Findings),
}

struct Part {
    name: &'static str,
    runs: Runs,
    action: Action,
}

const fn part(name: &'static str, runs: Runs, action: Action) -> Part {
    Part { name, runs, action }
}

/// Every build selects the whole workspace, as the tests do when they build a binary. A smaller
/// selection would enable fewer features of shared dependencies, and compile everything again.
/// The excluded package has only development dependencies, which add no features.
const PARTS: [Part; 14] = [
    part("lint", Runs::Every, Action::Function(|_| super::lint())),
    part("formatting", Runs::Every, Action::Cargo("fmt --all --check")),
    part("generated-code", Runs::Every, Action::Function(crate::proto::check)),
    part("clippy", Runs::Every, Action::Cargo("clippy --workspace --all-targets -- -Dwarnings")),
    // In one build, the tests fill the cores that the binaries' chain of crates leaves idle.
    part(
        "build",
        Runs::Every,
        Action::Cargo(
            "build --workspace --exclude=muster-kube-client-tests --bins --examples --tests",
        ),
    ),
    part(
        "tests",
        Runs::Quick,
        Action::Tests("test --no-fail-fast --workspace --exclude=muster-kube-client-tests --tests"),
    ),
    part("long-tests", Runs::All, Action::LongTests("test --no-fail-fast --workspace --tests")),
    // It runs alone, because its faults are timed.
    part("soak", Runs::All, Action::Soak("test --workspace --test=cluster -- --nocapture soak::")),
    part("seeded-bugs", Runs::All, Action::Function(|root| sim::mutations(root, &[]))),
    part(
        "seeds",
        Runs::All,
        Action::Function(|root| sim::sim(root, &["--seeds".into(), SEED_RANGE.into()])),
    ),
    part(
        "documentation",
        Runs::All,
        Action::Cargo("doc --workspace --no-deps --document-private-items"),
    ),
    part("doc-tests", Runs::All, Action::Cargo("test --workspace --doc")),
    part(
        "benches",
        Runs::All,
        Action::LongTests("test --no-fail-fast --workspace --exclude=muster-sim --bench=*"),
    ),
    part("burn-in", Runs::All, Action::Function(burn_in)),
];

const FIX_COMMANDS: [&str; 2] =
    ["clippy --workspace --all-targets --fix --allow-dirty", "fmt --all"];

/// Runs the selected parts until one fails. Arguments after `--` go to the tests.
pub(crate) fn verify(root: &Path, arguments: &[String]) -> Findings {
    let end = arguments.iter().position(|argument| argument == "--").unwrap_or(arguments.len());
    let (names, filters) = arguments.split_at(end);
    let parts = match select(names) {
        Ok(parts) => parts,
        Err(findings) => return findings,
    };

    let skips = std::env::temp_dir().join(format!("muster-skips-{}", std::process::id()));
    let tests = |line: &str| {
        let mut command = cargo(root, line);
        command.args(filters).env("MUSTER_TEST_SKIPS", &skips);
        // Use more threads than cores, because most tests spend their time waiting for processes.
        if std::env::var_os("RUST_TEST_THREADS").is_none() {
            let threads = std::thread::available_parallelism().map_or(4, |cores| cores.get() * 2);
            command.env("RUST_TEST_THREADS", threads.to_string());
        }
        command
    };

    let run_long = |command: &mut Command| match long_settings(root) {
        Ok(settings) => run(command.envs(settings)),
        Err(error) => vec![error],
    };

    let mut findings = Vec::new();
    for part in parts {
        findings = timed(part.name, || match part.action {
            Action::Cargo(line) => run(&mut cargo(root, line)),
            Action::Tests(line) => run(&mut tests(line)),
            Action::LongTests(line) => run_long(&mut tests(line)),
            Action::Soak(line) => {
                let seconds = std::env::var_os("MUSTER_SOAK_SECONDS");
                run_long(
                    tests(line).env("MUSTER_SOAK_SECONDS", seconds.unwrap_or(SOAK_SECONDS.into())),
                )
            }
            Action::Function(check) => check(root),
        });
        if !findings.is_empty() {
            break;
        }
    }

    // The file does not exist if no test was skipped.
    let records = std::fs::read_to_string(&skips).unwrap_or_default();
    let _ = std::fs::remove_file(&skips);
    // After a failure, the long list of skips would push its cause out of sight.
    if findings.is_empty() { report_skips(&records) } else { findings }
}

/// Returns the parts that the command line names.
fn select(names: &[String]) -> Result<Vec<&'static Part>, Findings> {
    let parts: &'static [Part] = &PARTS;
    let except = |runs: Runs| parts.iter().filter(|part| part.runs != runs).collect();
    match names {
        [] => return Ok(except(Runs::All)),
        [all] if all == "--all" => return Ok(except(Runs::Quick)),
        _ => {}
    }
    let known: Vec<&str> = parts.iter().map(|part| part.name).collect();
    let unknown: Findings = names
        .iter()
        .filter(|name| !known.contains(&name.as_str()))
        .map(|name| format!("{name} is not a part; give --all or some of {}", known.join(", ")))
        .collect();
    if !unknown.is_empty() {
        return Err(unknown);
    }
    let is_named = |wanted: &str| names.iter().any(|name| name == wanted);
    // Some tests run an example, which `cargo test --tests` does not build.
    let needs_build = is_named("tests") || is_named("long-tests");
    let is_selected = |part: &&Part| is_named(part.name) || (part.name == "build" && needs_build);
    Ok(parts.iter().filter(is_selected).collect())
}

/// Returns the variables that enable the long tests.
fn long_settings(root: &Path) -> Result<Vec<(&'static str, OsString)>, String> {
    let mut settings = vec![
        ("MUSTER_RELEASED", released_binary(root)?.into_os_string()),
        ("MUSTER_WAITING_JOBS", WAITING_JOBS.into()),
        ("MUSTER_TEST_TORCH", TORCH_VERSIONS.into()),
        ("MUSTER_TEST_LONG", "1".into()),
    ];
    let corpus = root.join("../shared/corpus");
    if corpus.is_dir() {
        settings.push(("MUSTER_CORPUS", corpus.into_os_string()));
    }
    Ok(settings)
}

/// Lists the skipped tests. In CI, a skip caused by a missing package is a finding.
fn report_skips(records: &str) -> Findings {
    let skips = Skips::parse(records);
    print!("xtask verify: {}", skips.report());
    let is_ci = std::env::var("CI").is_ok_and(|value| !matches!(&*value, "" | "0" | "false"));
    if is_ci { skips.preventable() } else { Vec::new() }
}

/// Checks the burn-in crate, which needs libtorch and so has its own script.
fn burn_in(root: &Path) -> Findings {
    let script = "worker/burn-in/check.sh";
    let status = super::command("sh").arg(root.join(script)).status();
    (!status.is_ok_and(|status| status.success())).then(|| script.to_owned()).into_iter().collect()
}

pub(crate) fn fix(root: &Path) -> Findings {
    FIX_COMMANDS.iter().flat_map(|line| run(&mut cargo(root, line))).collect()
}

fn timed(name: &str, check: impl FnOnce() -> Findings) -> Findings {
    println!("xtask verify: {name}");
    let started = Instant::now();
    let findings = check();
    println!("xtask verify: {name} took {:.0} s", started.elapsed().as_secs_f64());
    findings
}

fn cargo(root: &Path, line: &str) -> Command {
    let mut command = super::command("cargo");
    command.args(line.split(' ')).current_dir(root);
    command
}

fn run(cargo: &mut Command) -> Findings {
    if cargo.status().is_ok_and(|status| status.success()) {
        return Vec::new();
    }
    let arguments: Vec<_> = cargo.get_args().map(|argument| argument.to_string_lossy()).collect();
    vec![format!("cargo {} has failed", arguments.join(" "))]
}

/// Returns the binary of the released commit, building it in a separate worktree if needed.
fn released_binary(root: &Path) -> Result<PathBuf, String> {
    let tree = root.join("target/released").join(RELEASED_COMMIT);
    let binary = tree.join("target/debug/muster");
    if binary.is_file() {
        return Ok(binary);
    }
    println!("xtask verify: building the released {RELEASED_COMMIT}");
    // An interrupted build leaves the directory behind, and git would refuse to use it.
    let _ = std::fs::remove_dir_all(&tree);
    let mut checkout = Command::new("git");
    checkout.args(["worktree", "add", "--force", "--detach"]).arg(&tree).arg(RELEASED_COMMIT);
    let mut build = super::command("cargo");
    build.args(["build", "--package", "muster", "--target-dir"]).arg(tree.join("target"));
    for (command, folder) in [(&mut checkout, root), (&mut build, &tree)] {
        let is_done = command.current_dir(folder).status().is_ok_and(|status| status.success());
        if !is_done {
            return Err(format!("the released {RELEASED_COMMIT} cannot be built: {command:?}"));
        }
    }
    Ok(binary)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(arguments: &[&str]) -> Result<Vec<&'static str>, Findings> {
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        Ok(select(&arguments)?.iter().map(|part| part.name).collect())
    }

    #[test]
    fn parts_are_selected_by_name_and_run_in_their_order() {
        assert_eq!(
            names(&[]).unwrap(),
            ["lint", "formatting", "generated-code", "clippy", "build", "tests"]
        );
        let all = names(&["--all"]).unwrap();
        assert!(all.contains(&"long-tests") && !all.contains(&"tests"));
        assert_eq!(names(&["seeds", "clippy"]).unwrap(), ["clippy", "seeds"]);
        assert_eq!(names(&["long-tests"]).unwrap(), ["build", "long-tests"]);
        assert_eq!(names(&["seed", "lint", "--al"]).unwrap_err().len(), 2);
    }
}
