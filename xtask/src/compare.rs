//! Runs the headline benchmarks with an earlier binary and with the current one, and reports what
//! has become slower.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::scripts::run;
use crate::{Findings, released, suite};

/// The largest accepted ratio of the current time to the earlier one.
const MAX_TIME_RATIO: f64 = 1.1;
/// The benchmarks, each with the arguments that select its headline figures.
const BENCHMARKS: [(&str, &[&str]); 7] = [
    ("gangs", &[]),
    ("trials", &["single"]),
    ("curves", &["recording"]),
    ("failover", &[]),
    ("kubernetes", &["jobs"]),
    ("training", &[]),
    ("recovery", &["restarts"]),
];

/// Median times in seconds, by what was measured.
type Medians = BTreeMap<String, f64>;

pub(crate) fn compare(root: &Path, arguments: &[String]) -> Findings {
    let (against, names) = match arguments {
        [flag, against, names @ ..] if flag == "--against" => (against.as_str(), names),
        names => (released::RELEASED_COMMIT, names),
    };
    let known = BENCHMARKS.map(|(name, _)| name);
    let unknown: Findings = names
        .iter()
        .filter(|name| !known.contains(&name.as_str()))
        .map(|name| format!("{name} is not a benchmark; choose from {}", known.join(", ")))
        .collect();
    if !unknown.is_empty() {
        return unknown;
    }

    let binaries = match Binaries::build(root, against) {
        Ok(binaries) => binaries,
        Err(error) => return vec![error],
    };

    let mut findings = Vec::new();
    let mut table = format!("| | {against} | current | change |\n|---|---|---|---|\n");
    for (name, parts) in BENCHMARKS {
        if !names.is_empty() && !names.iter().any(|selected| selected == name) {
            continue;
        }
        match binaries.compare(|binary| measure(root, name, parts, binary)) {
            Ok(rows) => {
                table.extend(rows.iter().map(Row::line));
                findings.extend(rows.iter().filter_map(Row::regression));
            }
            Err(error) => findings.push(error),
        }
    }
    print!("{table}");
    findings
}

struct Binaries {
    earlier: PathBuf,
    current: PathBuf,
}

impl Binaries {
    fn build(root: &Path, against: &str) -> Result<Self, String> {
        let earlier = match fs::canonicalize(against) {
            Ok(path) if path.is_file() => path,
            _ => released::optimized_binary(root, &resolve(root, against)?)?,
        };
        let current = suite::program_under_test(root, "build --release --package=muster")?;
        Ok(Self { earlier, current })
    }

    /// A machine's speed drifts. So a benchmark that seems slower is repeated in the opposite
    /// order, and each binary's better time counts.
    fn compare(
        &self,
        mut measure: impl FnMut(&Path) -> Result<Medians, String>,
    ) -> Result<Vec<Row>, String> {
        let earlier = measure(&self.earlier)?;
        let mut rows = pair(&earlier, &measure(&self.current)?)?;
        if rows.iter().all(|row| row.regression().is_none()) {
            return Ok(rows);
        }

        let current = measure(&self.current)?;
        let repeated = pair(&measure(&self.earlier)?, &current)?;
        for (row, repeated) in rows.iter_mut().zip(repeated) {
            row.earlier = row.earlier.min(repeated.earlier);
            row.current = row.current.min(repeated.current);
        }
        Ok(rows)
    }
}

/// Returns the hash of a commit, because a name such as `HEAD~` cannot identify a cached build.
fn resolve(root: &Path, name: &str) -> Result<String, String> {
    let mut git = Command::new("git");
    git.args(["rev-parse", "--verify", &format!("{name}^{{commit}}")]).current_dir(root);
    let output = git.output().map_err(|error| format!("cannot run git: {error}"))?;
    if !output.status.success() {
        return Err(format!(
            "{name} is neither a file nor a commit; in a shallow clone, run `git fetch --unshallow`"
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn measure(root: &Path, name: &str, parts: &[&str], binary: &Path) -> Result<Medians, String> {
    eprintln!("xtask compare: {name} with {}", binary.display());
    let results = root.join("target/bench-results.tsv");
    let describe = |error| format!("{}: {error}", results.display());
    fs::create_dir_all(root.join("target")).map_err(describe)?;
    fs::write(&results, "").map_err(describe)?;

    // The benchmark itself mostly waits for the binary, so it can share the build of the tests.
    let mut cargo = crate::command("cargo");
    cargo.args(["bench", "--workspace", "--profile=dev", "--bench", name, "--"]).args(parts);
    cargo.env("MUSTER_TEST_BINARY", binary).env("MUSTER_BENCH_RESULTS", &results);
    run(cargo.current_dir(root).stdout(std::io::stderr()))?;

    let text = fs::read_to_string(&results).map_err(describe)?;
    let parse = |line: &str| {
        let (seconds, what) = line.split_once('\t')?;
        Some((what.to_owned(), seconds.parse().ok()?))
    };
    let medians: Option<Medians> = text.lines().map(parse).collect();
    medians
        .filter(|medians| !medians.is_empty())
        .ok_or_else(|| format!("{name} has written no valid results to {}", results.display()))
}

struct Row {
    what: String,
    earlier: f64,
    current: f64,
}

fn pair(earlier: &Medians, current: &Medians) -> Result<Vec<Row>, String> {
    if !earlier.keys().eq(current.keys()) {
        return Err(format!("cannot compare {:?} with {:?}", earlier.keys(), current.keys()));
    }
    let row =
        |what: &String| Row { what: what.clone(), earlier: earlier[what], current: current[what] };
    Ok(current.keys().map(row).collect())
}

impl Row {
    fn percent_slower(&self) -> f64 {
        100.0 * (self.current / self.earlier - 1.0)
    }

    fn line(&self) -> String {
        let Self { what, earlier, current } = self;
        format!("| {what} | {earlier:.4} s | {current:.4} s | {:+.0} % |\n", self.percent_slower())
    }

    fn regression(&self) -> Option<String> {
        let is_slower = self.current > self.earlier * MAX_TIME_RATIO;
        is_slower.then(|| format!("{} is {:.0} % slower", self.what, self.percent_slower()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares two binaries whose runs must happen in this order, and take these times.
    fn regressions(runs: &[(&str, f64)]) -> Findings {
        let binaries = Binaries { earlier: "old".into(), current: "new".into() };
        let mut runs = runs.iter();
        let rows = binaries.compare(|binary| {
            let (expected, seconds) = runs.next().unwrap();
            assert_eq!(binary, Path::new(expected));
            Ok(Medians::from([("a job".to_owned(), *seconds)]))
        });
        assert_eq!(runs.next(), None);
        rows.unwrap().iter().filter_map(Row::regression).collect()
    }

    #[test]
    fn only_a_repeated_slowdown_above_a_tenth_is_reported() {
        assert!(regressions(&[("old", 1.0), ("new", 1.09)]).is_empty());
        assert!(regressions(&[("old", 1.0), ("new", 1.5), ("new", 1.0), ("old", 1.0)]).is_empty());
        assert_eq!(
            regressions(&[("old", 1.0), ("new", 1.5), ("new", 1.2), ("old", 1.4)]),
            ["a job is 20 % slower"]
        );
    }

    #[test]
    fn a_missing_figure_is_an_error() {
        assert!(pair(&Medians::from([("a job".to_owned(), 1.0)]), &Medians::new()).is_err());
    }
}
