//! Runs the parts of the verification in order, and reports how long each took.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::skips::SKIPS_VARIABLE;
use crate::suite::{self, Budget, Deadline, Results, Run, Selection, Tier};
use crate::{Findings, released, sim};

/// The number of waiting jobs, of 100 replicas each, under which leadership must stay stable. Runs
/// without `--all` use fewer.
const WAITING_JOBS: &str = "1150";
/// The torch versions whose clients are tested against our store: the last with the old protocol,
/// the first with the current one, one in between, and the newest.
const TORCH_VERSIONS: &str = "2.1.2,2.2.2,2.6.0,2.15.0";
/// The seeds that the optimised simulator runs.
const SEED_RANGE: &str = "0..3000";

/// Which runs include a part, besides those that name it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Runs {
    Every,
    /// Only runs without `--all`, because a slow part covers it.
    Default,
    /// Only runs with `--all`.
    All,
}

enum Action {
    /// Runs cargo with these arguments, which are separated by spaces.
    Cargo(&'static str),
    Tests(Selection),
    Benches,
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

/// Builds the default members, as `cargo run` and `cargo test` do. In one build, the tests fill the
/// cores that the binaries' chain of crates leaves idle. Some tests run an example.
const BUILD: &str = "build --bins --examples --tests";
/// Adds the packages that only the long tests need.
const BUILD_WORKSPACE: &str = "build --workspace --bins --examples --tests";
const BENCHES: &str = "test --no-fail-fast --workspace --exclude=muster-sim --bench=*";
/// Warnings are denied here and not in cargo's configuration, where a warning that a newer Rust
/// adds would reach a user's commands.
const DOCUMENTATION: &str = "doc --workspace --no-deps --document-private-items \
    --config=build.rustdocflags=['--deny=warnings']";

const PARTS: [Part; 18] = [
    part("lint", Runs::Every, Action::Function(|_| super::lint())),
    part("formatting", Runs::Every, Action::Cargo("fmt --all --check")),
    part("generated-code", Runs::Every, Action::Function(crate::proto::check)),
    part("python", Runs::Every, Action::Function(crate::scripts::python)),
    part("javascript", Runs::Every, Action::Function(crate::scripts::javascript)),
    part("manual", Runs::Every, Action::Function(crate::scripts::manual)),
    part("licenses", Runs::Every, Action::Function(crate::scripts::licenses)),
    part("clippy", Runs::Every, Action::Cargo("clippy --workspace --all-targets -- -Dwarnings")),
    part("build", Runs::Every, Action::Cargo(BUILD)),
    part("tests", Runs::Default, Action::Tests(Selection::UpTo(Tier::Verify))),
    part("long-tests", Runs::All, Action::Tests(Selection::UpTo(Tier::Long))),
    part("soak", Runs::All, Action::Tests(Selection::Soak)),
    part("seeded-bugs", Runs::All, Action::Function(|root| sim::mutations(root, &[]))),
    part(
        "seeds",
        Runs::All,
        Action::Function(|root| sim::sim(root, &["--seeds".into(), SEED_RANGE.into()])),
    ),
    part("documentation", Runs::All, Action::Cargo(DOCUMENTATION)),
    part("doc-tests", Runs::All, Action::Cargo("test --workspace --doc")),
    part("benches", Runs::All, Action::Benches),
    part("burn-in", Runs::All, Action::Function(burn_in)),
];

const FIX_COMMANDS: [&str; 2] =
    ["clippy --workspace --all-targets --fix --allow-dirty", "fmt --all"];

/// The command line of `verify`.
struct Options<'a> {
    parts: Vec<&'static Part>,
    /// The arguments after `--`, which go to the tests.
    filters: &'a [String],
    budget: Option<Budget>,
}

impl<'a> Options<'a> {
    fn parse(arguments: &'a [String]) -> Result<Self, Findings> {
        let (own, filters) = match arguments.iter().position(|argument| argument == "--") {
            Some(end) => (&arguments[..end], &arguments[end + 1..]),
            None => (arguments, &[][..]),
        };
        let mut names = Vec::new();
        let mut within = None;
        let mut base = None;
        let mut own = own.iter().cloned();
        while let Some(argument) = own.next() {
            let mut value = || own.next().ok_or_else(|| vec![format!("{argument} needs a value")]);
            match &*argument {
                "--within" => within = Some(value()?),
                "--since" => base = Some(value()?),
                _ => names.push(argument),
            }
        }

        let parts = select(&names)?;
        let Some(within) = within else {
            return match base {
                Some(_) => Err(vec!["--since has an effect only with --within".into()]),
                None => Ok(Self { parts, filters, budget: None }),
            };
        };
        let is_unlimited = |part: &&Part| !matches!(part.runs, Runs::Every | Runs::Default);
        if parts.iter().any(is_unlimited) || parts.iter().all(|part| part.runs == Runs::Every) {
            return Err(vec!["--within limits the part `tests`, and no slower one".into()]);
        }
        let deadline = Deadline::parse(&within).map_err(|error| vec![error])?;
        Ok(Self { parts, filters, budget: Some(Budget { deadline, base }) })
    }
}

/// Runs the selected parts until one fails.
pub(crate) fn verify(root: &Path, arguments: &[String], results: &mut Results) -> Findings {
    let Options { parts, filters, budget } = match Options::parse(arguments) {
        Ok(options) => options,
        Err(findings) => return findings,
    };
    let mut times = match suite::time_before_start() {
        Ok(Duration::ZERO) => Vec::new(),
        Ok(time) => vec![("preparation", time)],
        Err(error) => return vec![error],
    };

    let mut findings = Vec::new();
    for part in &parts {
        println!("xtask verify: {}", part.name);
        let started = Instant::now();
        let outcome = match part.action {
            Action::Cargo(line) => Ok(run(&mut cargo(root, line))),
            Action::Tests(selection) => {
                run_tests(root, selection, filters, budget.as_ref(), results)
            }
            Action::Benches => run_benches(root, filters, results),
            Action::Function(check) => Ok(check(root)),
        };
        let time = started.elapsed();
        println!("xtask verify: {} took {:.0} s", part.name, time.as_secs_f64());
        times.push((part.name, time));
        findings = outcome.unwrap_or_else(|error| vec![error]);
        if !findings.is_empty() {
            break;
        }
    }

    print!("{}{}", results.skips.report(), time_table(&times));
    if !findings.is_empty() {
        return findings;
    }
    let has_tests = parts.iter().any(|part| matches!(part.action, Action::Tests(_)));
    if has_tests && results.is_empty() {
        return vec![format!("no test of the selected parts matches {}", filters.join(" "))];
    }
    let is_ci = std::env::var("CI").is_ok_and(|value| !matches!(&*value, "" | "0" | "false"));
    if is_ci { results.skips.preventable() } else { Vec::new() }
}

fn run_tests(
    root: &Path,
    selection: Selection,
    filters: &[String],
    budget: Option<&Budget>,
    results: &mut Results,
) -> Result<Findings, String> {
    let run = if selection == Selection::UpTo(Tier::Verify) {
        // Long tests fill the time before a deadline. Those that need the last release are skipped,
        // because building it would take most of that time.
        let selection = if budget.is_some() { Selection::UpTo(Tier::Long) } else { selection };
        Run { build: BUILD, selection, filters, variables: Vec::new(), budget }
    } else {
        let mut variables = long_settings(root)?;
        // Whoever names a binary may be testing another release, or avoiding the build.
        let names_release = ["MUSTER_RELEASED", "MUSTER_RELEASED_OPERATOR"]
            .iter()
            .any(|name| std::env::var_os(name).is_some());
        if selection == Selection::UpTo(Tier::Long) && !names_release {
            variables.push(("MUSTER_RELEASED_OPERATOR", released::operator(root)?.into()));
        }
        Run { build: BUILD_WORKSPACE, selection, filters, variables, budget: None }
    };
    suite::run(root, run, results)
}

/// Runs every benchmark once, unoptimized.
fn run_benches(root: &Path, filters: &[String], results: &mut Results) -> Result<Findings, String> {
    let skips = root.join("target/bench-skips.tsv");
    let describe = |error| format!("{}: {error}", skips.display());
    std::fs::write(&skips, "").map_err(describe)?;

    let mut command = cargo(root, BENCHES);
    command.arg("--").args(filters).envs(long_settings(root)?);
    let findings = run(command.env(SKIPS_VARIABLE, &skips).env("MUSTER_TEST_TIMEOUT", "300"));

    results.skips.add("benches", &std::fs::read_to_string(&skips).map_err(describe)?);
    Ok(findings)
}

/// Returns the parts that the command line names.
fn select(names: &[String]) -> Result<Vec<&'static Part>, Findings> {
    let parts: &'static [Part] = &PARTS;
    let of =
        |runs: Runs| parts.iter().filter(|part| [Runs::Every, runs].contains(&part.runs)).collect();
    match names {
        [] => return Ok(of(Runs::Default)),
        [all] if all == "--all" => return Ok(of(Runs::All)),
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
    Ok(parts.iter().filter(|part| names.iter().any(|name| name == part.name)).collect())
}

/// Returns the variables that the long tests need, and those that make tests more thorough.
fn long_settings(root: &Path) -> Result<Vec<(&'static str, OsString)>, String> {
    let released = match std::env::var_os("MUSTER_RELEASED") {
        // Each test runs in the directory of its package.
        Some(path) => std::fs::canonicalize(&path)
            .map_err(|error| format!("MUSTER_RELEASED names {}: {error}", path.display()))?,
        None => released::binary(root)?,
    };
    Ok(vec![
        ("MUSTER_RELEASED", released.into_os_string()),
        ("MUSTER_WAITING_JOBS", WAITING_JOBS.into()),
        ("MUSTER_TEST_TORCH", TORCH_VERSIONS.into()),
        ("MUSTER_TEST_LONG", "1".into()),
    ])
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

/// Returns a table with the time of each part, and their sum.
fn time_table(times: &[(&str, Duration)]) -> String {
    let total = ("total", times.iter().map(|(_, time)| *time).sum());
    let mut table = String::from("the time of each part:\n");
    for (name, time) in times.iter().chain([&total]) {
        let seconds = time.as_secs();
        let _ = writeln!(table, "{:4} min {:2} s  {name}", seconds / 60, seconds % 60);
    }
    table
}

fn cargo(root: &Path, line: &str) -> Command {
    let mut command = super::command("cargo");
    command.args(line.split(' ')).current_dir(root);
    // The compiler is faster if its allocator, jemalloc, uses huge pages. Cargo would pass the
    // variable on to the programs that it runs.
    if matches!(line.split(' ').next(), Some("build" | "clippy" | "doc")) {
        command.env("MALLOC_CONF", "thp:always,metadata_thp:always");
    }
    command
}

fn run(cargo: &mut Command) -> Findings {
    if cargo.status().is_ok_and(|status| status.success()) {
        return Vec::new();
    }
    let arguments: Vec<_> = cargo.get_args().map(|argument| argument.to_string_lossy()).collect();
    vec![format!("cargo {} has failed", arguments.join(" "))]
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
            [
                "lint",
                "formatting",
                "generated-code",
                "python",
                "javascript",
                "manual",
                "licenses",
                "clippy",
                "build",
                "tests"
            ]
        );
        let all = names(&["--all"]).unwrap();
        assert!(all.contains(&"long-tests") && !all.contains(&"tests"));
        assert_eq!(names(&["seeds", "clippy"]).unwrap(), ["clippy", "seeds"]);
        assert_eq!(names(&["seed", "lint", "--al"]).unwrap_err().len(), 2);
    }

    #[test]
    fn a_deadline_is_refused_where_it_would_have_no_effect() {
        let parse = |line: &str| {
            let arguments = Vec::from_iter(line.split(' ').map(String::from));
            Options::parse(&arguments).map(|options| options.budget.map(|budget| budget.base))
        };
        assert_eq!(parse("--within 60m"), Ok(Some(None)));
        assert_eq!(parse("tests --since main --within 5m -- web::"), Ok(Some(Some("main".into()))));
        assert_eq!(parse("tests"), Ok(None));
        for line in
            ["--within", "--within 60", "--all --within 1h", "lint --within 1h", "--since a"]
        {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn the_table_of_times_ends_with_their_sum() {
        let times = [("clippy", Duration::from_secs(185)), ("tests", Duration::from_secs(2400))];
        assert_eq!(
            time_table(&times),
            "the time of each part:\n   3 min  5 s  clippy\n  40 min  0 s  tests\n  43 min  5 s  total\n"
        );
    }

    fn parts_of_workflow(file: &str) -> Vec<String> {
        let workflow = std::fs::read_to_string(crate::root().join(".github/workflows").join(file));
        let workflow = workflow.unwrap();
        let jobs = workflow.lines().filter_map(|line| line.trim().strip_prefix("parts: "));
        let lists = jobs.filter(|parts| !parts.starts_with('$'));
        lists.flat_map(str::split_whitespace).map(String::from).collect()
    }

    #[test]
    fn the_jobs_of_the_workflows_cover_every_part() {
        let mut parts = parts_of_workflow("ci.yml");
        assert_eq!(parts, names(&[]).unwrap());

        parts.retain(|part| part != "tests");
        parts.extend(parts_of_workflow("slow.yml"));
        assert_eq!(parts, names(&["--all"]).unwrap());
    }
}
