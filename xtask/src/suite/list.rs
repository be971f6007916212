//! Builds the test binaries, and asks them for their tests and the tier of each.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

/// The words in the reason of `#[ignore]` that keep other tests from running at the same time.
const RUNS_ALONE: &str = "runs alone";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// Not ignored, so plain `cargo test` runs it.
    Quick,
    /// `#[ignore = "verify: ..."]`
    Verify,
    /// `#[ignore = "long: ..."]`
    Long,
}

impl Tier {
    fn from_reason(reason: &str) -> Option<Self> {
        let (prefix, _) = reason.split_once(": ")?;
        [Self::Verify, Self::Long].into_iter().find(|tier| tier.name() == prefix)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Quick => "quick",
            Self::Verify => "verify",
            Self::Long => "long",
        }
    }

    pub(super) fn typical_time(self) -> Duration {
        match self {
            Self::Quick => Duration::from_secs(1),
            Self::Verify => Duration::from_secs(10),
            Self::Long => Duration::from_secs(100),
        }
    }
}

#[derive(Clone)]
pub(super) struct TestBinary {
    /// The package's directory in the workspace, and the name of an integration test.
    pub(super) label: String,
    pub(super) path: PathBuf,
    pub(super) package_directory: PathBuf,
}

impl TestBinary {
    /// Returns a command that runs the binary where cargo would.
    pub(super) fn command(&self) -> Command {
        let mut command = crate::command(&self.path);
        command.current_dir(&self.package_directory).stdin(Stdio::null());
        command.env("CARGO_MANIFEST_DIR", &self.package_directory);
        command
    }

    fn output(&self, options: &[&str], filters: &[String]) -> Result<String, String> {
        let output = self.command().args(options).args(filters).output();
        let output = output.map_err(|error| format!("{}: {error}", self.path.display()))?;
        if !output.status.success() {
            let reason = String::from_utf8_lossy(&output.stderr);
            return Err(format!("the tests of {} cannot be listed: {}", self.label, reason.trim()));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn names(&self, options: &[&str], filters: &[String]) -> Result<Vec<String>, String> {
        let list = self.output(options, filters)?;
        Ok(list.lines().filter_map(|line| line.strip_suffix(": test")).map(String::from).collect())
    }

    /// Returns the reason of each ignored test. libtest prints it only when it is asked to run the
    /// test, which it then does not do.
    fn ignore_reasons(&self) -> Result<BTreeMap<String, String>, String> {
        let ignored = self.names(&["--list", "--ignored"], &[])?;
        if ignored.is_empty() {
            return Ok(BTreeMap::new());
        }

        let mut reasons = parse_reasons(&self.output(&["--exact", "--color=never"], &ignored)?);
        for name in ignored {
            reasons.entry(name).or_default();
        }
        Ok(reasons)
    }
}

fn parse_reasons(output: &str) -> BTreeMap<String, String> {
    let parse_line = |line: &str| {
        let (name, reason) = line.strip_prefix("test ")?.split_once(" ... ignored, ")?;
        Some((name.to_owned(), reason.to_owned()))
    };
    output.lines().filter_map(parse_line).collect()
}

#[derive(Clone)]
pub(super) struct Test {
    pub(super) binary: TestBinary,
    pub(super) name: String,
    pub(super) tier: Tier,
    pub(super) runs_alone: bool,
}

#[cfg(test)]
impl Test {
    /// Returns a test of a binary that does not exist.
    pub(super) fn named(label: &str, name: &str, tier: Tier) -> Self {
        let binary =
            TestBinary { label: label.into(), path: PathBuf::new(), package_directory: ".".into() };
        Self { binary, name: name.into(), tier, runs_alone: false }
    }
}

impl fmt::Display for Test {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.binary.label, self.name)
    }
}

#[derive(Default)]
pub(super) struct Build {
    pub(super) test_binaries: Vec<TestBinary>,
    pub(super) muster: Option<PathBuf>,
}

/// Runs cargo with `arguments`, which are separated by spaces, and returns what it has built.
pub(super) fn build(root: &Path, arguments: &str) -> Result<Build, String> {
    let mut cargo = crate::command("cargo");
    cargo.args(arguments.split(' ')).arg("--message-format=json-render-diagnostics");
    let output = cargo.current_dir(root).stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| format!("cargo cannot be run: {error}"))?;
    if !output.status.success() {
        return Err(format!("cargo {arguments} has failed"));
    }

    let mut build = Build::default();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let message: Value =
            serde_json::from_str(line).map_err(|error| format!("cargo printed {line}: {error}"))?;
        let Some(executable) = message["executable"].as_str() else { continue };
        if message["profile"]["test"] == true {
            let binary = test_binary(root, &message, executable);
            build.test_binaries.push(binary.ok_or_else(|| format!("cargo printed {line}"))?);
        } else if message["target"]["name"] == "muster" {
            build.muster = Some(executable.into());
        }
    }

    build.test_binaries.sort_by(|left, right| left.label.cmp(&right.label));
    Ok(build)
}

fn test_binary(root: &Path, artifact: &Value, executable: &str) -> Option<TestBinary> {
    let directory = Path::new(artifact["manifest_path"].as_str()?).parent()?;
    let mut label = directory.strip_prefix(root).unwrap_or(directory).display().to_string();
    if artifact["target"]["kind"][0] == "test" {
        label = format!("{label}:{}", artifact["target"]["name"].as_str()?);
    }
    Some(TestBinary { label, path: executable.into(), package_directory: directory.into() })
}

/// Returns the tests of every tier that match the filters.
pub(super) fn tests(binaries: &[TestBinary], filters: &[String]) -> Result<Vec<Test>, String> {
    let mut tests = Vec::new();
    for binary in binaries {
        let reasons = binary.ignore_reasons()?;
        for name in binary.names(&["--list"], filters)? {
            let reason = reasons.get(&name);
            let Some(tier) = reason.map_or(Some(Tier::Quick), |reason| Tier::from_reason(reason))
            else {
                return Err(format!(
                    "{} {name} is ignored, but its reason starts with neither \"verify: \" nor \
                     \"long: \"",
                    binary.label
                ));
            };
            let runs_alone = reason.is_some_and(|reason| reason.contains(RUNS_ALONE));
            tests.push(Test { binary: binary.clone(), name, tier, runs_alone });
        }
    }
    Ok(tests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "verify: shows that libtest prints this reason"]
    fn an_ignored_test_is_run_by_its_tier() {
        assert!(std::env::args().any(|argument| argument.ends_with("-ignored")));
    }

    #[test]
    fn tiers_are_read_from_a_real_test_binary() {
        let binary = TestBinary {
            label: "xtask".into(),
            path: std::env::current_exe().unwrap(),
            package_directory: env!("CARGO_MANIFEST_DIR").into(),
        };
        let filters = ["list::tests::an_ignored".into(), "list::tests::tiers_are".into()];

        let tests = tests(&[binary], &filters).unwrap();

        let tiers: Vec<_> = tests.iter().map(|test| test.tier).collect();
        assert_eq!(tiers, [Tier::Verify, Tier::Quick]);
    }

    #[test]
    fn a_reason_without_a_prefix_has_no_tier() {
        assert_eq!(Tier::from_reason("long: needs root: and time"), Some(Tier::Long));
        assert_eq!(Tier::from_reason("quick: needs nothing"), None);
        assert_eq!(Tier::from_reason(""), None);
    }
}
