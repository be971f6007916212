//! The tables in `xtask/suite`, which name the core's tests and the tests that a file touches.

use std::collections::BTreeSet;
use std::path::Path;

use super::list::{Test, Tier};

const CORE_FILE: &str = "xtask/suite/core.txt";
const TOUCHED_FILE: &str = "xtask/suite/touched.txt";
/// The label of the tests that a pattern without a label selects.
pub(super) const CLUSTER_LABEL: &str = "tests:cluster";
const CLUSTER_FOLDER: &str = "tests/cluster/";

/// Selects tests by the beginnings of their names and of their binaries' labels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Pattern {
    label: String,
    name: String,
}

impl Pattern {
    /// Parses `NAME` or `LABEL@NAME`.
    fn parse(text: &str) -> Self {
        let (label, name) = text.split_once('@').unwrap_or((CLUSTER_LABEL, text));
        Self { label: label.into(), name: name.into() }
    }

    /// Returns the innermost module of the cluster suite that contains a file and has tests.
    fn of_cluster_module(path: &str, tests: &[Test]) -> Option<Self> {
        let module = path.strip_prefix(CLUSTER_FOLDER)?.strip_suffix(".rs")?;
        let modules = Path::new(module).ancestors().filter_map(Path::to_str);
        let mut patterns = modules.map(|it| Self::parse(&format!("{}::", it.replace('/', "::"))));
        patterns.find(|pattern| tests.iter().any(|test| pattern.matches(test)))
    }

    fn matches(&self, test: &Test) -> bool {
        test.binary.label.starts_with(&self.label) && test.name.starts_with(&self.name)
    }

    /// Whether the pattern puts a test into the core, which has no time for long ones.
    fn requires(&self, test: &Test) -> bool {
        self.matches(test) && test.tier != Tier::Long
    }
}

/// The contents of both tables.
pub(super) struct Tables {
    core: Vec<Pattern>,
    /// The beginnings of paths, each with the tests that its files touch.
    rows: Vec<(String, Vec<Pattern>)>,
}

/// The tests that a change touches.
pub(super) struct Touched<'a> {
    paths: &'a BTreeSet<String>,
    patterns: BTreeSet<Pattern>,
    /// Whether the table does not know a file, which any test may then depend on.
    is_wide: bool,
}

impl Tables {
    pub(super) fn committed() -> Result<Self, String> {
        Self::parse(include_str!("../../suite/core.txt"), include_str!("../../suite/touched.txt"))
    }

    pub(super) fn parse(core: &str, touched: &str) -> Result<Self, String> {
        let is_content = |line: &&str| !line.trim().is_empty() && !line.starts_with('#');
        let core = core.lines().filter(is_content).flat_map(str::split_whitespace);

        let mut rows: Vec<(String, Vec<Pattern>)> = Vec::new();
        for line in touched.lines().filter(is_content) {
            let mut words = line.split_whitespace();
            if !line.starts_with(' ') {
                rows.extend(words.next().map(|path| (path.to_owned(), Vec::new())));
            }
            let Some((_, patterns)) = rows.last_mut() else {
                return Err(format!("{TOUCHED_FILE} must begin with a path, not with {line:?}"));
            };
            patterns.extend(words.map(Pattern::parse));
        }
        Ok(Self { core: core.map(Pattern::parse).collect(), rows })
    }

    /// Returns a finding for each pattern that selects none of all tests. Otherwise the core could
    /// lose a test unnoticed, when that is renamed or moved to the long tier.
    pub(super) fn stale_patterns(&self, tests: &[Test]) -> Vec<String> {
        let core = self.core.iter().filter(|it| !tests.iter().any(|test| it.requires(test)));
        let touched = self.rows.iter().flat_map(|(_, row)| row);
        let touched = touched.filter(|it| !tests.iter().any(|test| it.matches(test)));
        core.map(|pattern| (CORE_FILE, pattern))
            .chain(touched.map(|pattern| (TOUCHED_FILE, pattern)))
            .map(|(file, Pattern { label, name })| {
                format!("{file}: {name:?} selects no test of {label}; correct or remove it")
            })
            .collect()
    }

    /// Whether a test runs whatever the time is.
    pub(super) fn is_core(&self, test: &Test) -> bool {
        test.tier == Tier::Quick || self.core.iter().any(|pattern| pattern.requires(test))
    }

    pub(super) fn touched_by<'a>(
        &self,
        paths: &'a BTreeSet<String>,
        tests: &[Test],
    ) -> Touched<'a> {
        let mut touched = Touched { paths, patterns: BTreeSet::new(), is_wide: false };
        for path in paths {
            let rows =
                Vec::from_iter(self.rows.iter().filter(|(start, _)| path.starts_with(start)));
            let module = Pattern::of_cluster_module(path, tests);
            touched.is_wide |= rows.is_empty() && module.is_none() && !path.ends_with(".md");
            touched.patterns.extend(module);
            touched.patterns.extend(rows.into_iter().flat_map(|(_, row)| row).cloned());
        }
        touched
    }
}

impl Touched<'_> {
    pub(super) fn includes(&self, test: &Test) -> bool {
        (self.is_wide && test.tier != Tier::Long)
            || self.patterns.iter().any(|pattern| pattern.matches(test))
            || self.has_file_of_package(test)
    }

    /// The cluster suite is left out, because it is divided by its modules.
    fn has_file_of_package(&self, test: &Test) -> bool {
        let label = &test.binary.label;
        let package = format!("{}/", label.split(':').next().unwrap_or(label));
        label != CLUSTER_LABEL && self.paths.iter().any(|path| path.starts_with(&package))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tests() -> [Test; 6] {
        [
            (CLUSTER_LABEL, "mpi::long", Tier::Long),
            (CLUSTER_LABEL, "mpi::short", Tier::Verify),
            (CLUSTER_LABEL, "team::ray::long", Tier::Long),
            (CLUSTER_LABEL, "team::ssh::short", Tier::Verify),
            ("worker/agent:runtime", "images::long", Tier::Long),
            ("worker/images", "unpacking::long", Tier::Long),
        ]
        .map(|(label, name, tier)| Test::named(label, name, tier))
    }

    fn touched(path: &str) -> Vec<String> {
        let rows = "# A comment\nworker/images/ worker/agent@images::\n    mpi::\n\nbenches/\n";
        let paths = [path.to_owned()].into();
        let touched = Tables::parse("", rows).unwrap().touched_by(&paths, &tests());
        tests().into_iter().filter(|it| touched.includes(it)).map(|it| it.name).collect()
    }

    #[test]
    fn a_file_touches_its_row_its_package_and_its_module() {
        assert_eq!(
            touched("worker/images/src/lib.rs"),
            ["mpi::long", "mpi::short", "images::long", "unpacking::long"]
        );
        assert_eq!(touched("tests/cluster/team/ray.rs"), ["team::ray::long"]);
        assert_eq!(touched("tests/cluster/mpi/fixture.rs"), ["mpi::long", "mpi::short"]);
        assert_eq!(touched("benches/src/lib.rs"), [""; 0]);
        assert_eq!(touched("docs/index.md"), [""; 0]);
    }

    #[test]
    fn a_file_without_a_row_touches_the_whole_verify_tier() {
        for path in ["api/types/src/lib.rs", "tests/cluster/main.rs"] {
            assert_eq!(touched(path), ["mpi::short", "team::ssh::short"]);
        }
    }

    #[test]
    fn the_core_has_no_long_test() {
        let tables = Tables::parse("mpi::\nteam::ray::long", "").unwrap();
        let core = tests().into_iter().filter(|test| tables.is_core(test)).map(|test| test.name);
        assert_eq!(Vec::from_iter(core), ["mpi::short"]);
    }

    #[test]
    fn a_pattern_that_selects_nothing_is_a_finding() {
        let tables =
            Tables::parse("mpi:: renamed:: team::ray::long", "a/ worker/images@gone::").unwrap();
        let findings = tables.stale_patterns(&tests());
        assert_eq!(findings.len(), 3, "{findings:?}");
        assert!(Tables::parse("", "  mpi::").is_err());
    }

    #[test]
    fn every_path_of_the_committed_table_exists() {
        let mut git = crate::command("git");
        let files = git.arg("ls-files").current_dir(crate::root()).output().unwrap().stdout;
        let files = String::from_utf8(files).unwrap();
        for (start, _) in Tables::committed().unwrap().rows {
            assert!(files.lines().any(|file| file.starts_with(&start)), "{start}");
        }
    }
}
