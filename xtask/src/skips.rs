//! Lists the tests that recorded a skip with `muster_tests::skip!`.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use crate::Findings;

/// The cause of a skip that installing a package would have prevented.
const MISSING_PACKAGE: &str = "Package";

/// The causes that tests record, and their headings in the list.
const HEADINGS: [(&str, &str); 3] = [
    ("LongRun", "they only run with --all"),
    ("Machine", "this machine cannot run them"),
    (MISSING_PACKAGE, "a package is missing"),
];

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Skip<'a> {
    cause: &'a str,
    test: &'a str,
    reason: &'a str,
}

pub(crate) struct Skips<'a>(BTreeSet<Skip<'a>>);

impl<'a> Skips<'a> {
    /// Parses lines of cause, test and reason, separated by tabs.
    pub(crate) fn parse(records: &'a str) -> Self {
        let parse_line = |line: &'a str| {
            let mut fields = line.splitn(3, '\t');
            Some(Skip { cause: fields.next()?, test: fields.next()?, reason: fields.next()? })
        };
        Self(records.lines().filter_map(parse_line).collect())
    }

    pub(crate) fn report(&self) -> String {
        let tests: BTreeSet<_> = self.0.iter().map(|skip| skip.test).collect();
        let mut report = format!("{} tests were skipped, in whole or in part\n", tests.len());
        for (cause, heading) in HEADINGS {
            if self.with_cause(cause).next().is_some() {
                let _ = writeln!(report, "  because {heading}:");
            }
            for skip in self.with_cause(cause) {
                let _ = writeln!(report, "    {}: {}", skip.test, skip.reason);
            }
        }
        report
    }

    /// Returns a finding for each skip that a package would have prevented.
    pub(crate) fn preventable(&self) -> Findings {
        let describe =
            |skip: &Skip<'_>| format!("{} must not be skipped in CI: {}", skip.test, skip.reason);
        self.with_cause(MISSING_PACKAGE).map(describe).collect()
    }

    fn with_cause(&self, cause: &str) -> impl Iterator<Item = &Skip<'a>> {
        self.0.iter().filter(move |skip| skip.cause == cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_skip_is_listed_once_and_only_missing_packages_are_findings() {
        let skips = Skips::parse(
            "Machine\tmounts\tneeds root\nPackage\tweb\tno chromium\nPackage\tweb\tno chromium\n",
        );
        assert_eq!(
            skips.report(),
            "2 tests were skipped, in whole or in part\n  because this machine cannot run \
             them:\n    mounts: needs root\n  because a package is missing:\n    web: no chromium\n"
        );
        assert_eq!(skips.preventable(), ["web must not be skipped in CI: no chromium"]);
    }
}
