//! Lists the tests that recorded a skip with `muster_tests::skip!`.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use crate::Findings;

/// Names the file to which a test appends its skips.
pub(crate) const SKIPS_VARIABLE: &str = "MUSTER_TEST_SKIPS";

/// The cause of a skip that installing a package would have prevented.
const MISSING_PACKAGE: &str = "Package";

/// The causes that tests record, and their headings in the list.
const HEADINGS: [(&str, &str); 2] =
    [("Machine", "this machine cannot run them"), (MISSING_PACKAGE, "a package is missing")];

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Skip {
    cause: String,
    test: String,
    reason: String,
}

#[derive(Default)]
pub(crate) struct Skips(BTreeSet<Skip>);

impl Skips {
    /// Adds the records of a test: lines of cause and reason, separated by a tab.
    pub(crate) fn add(&mut self, test: &str, records: &str) {
        for (cause, reason) in records.lines().filter_map(|line| line.split_once('\t')) {
            self.0.insert(Skip { cause: cause.into(), test: test.into(), reason: reason.into() });
        }
    }

    pub(crate) fn report(&self) -> String {
        let mut report = String::new();
        for (cause, heading) in HEADINGS {
            if self.with_cause(cause).next().is_some() {
                let _ = writeln!(report, "skipped in whole or in part, because {heading}:");
            }
            for skip in self.with_cause(cause) {
                let _ = writeln!(report, "  {}: {}", skip.test, skip.reason);
            }
        }
        report
    }

    /// Returns a finding for each skip that a package would have prevented.
    pub(crate) fn preventable(&self) -> Findings {
        let describe =
            |skip: &Skip| format!("{} must not be skipped in CI: {}", skip.test, skip.reason);
        self.with_cause(MISSING_PACKAGE).map(describe).collect()
    }

    fn with_cause(&self, cause: &str) -> impl Iterator<Item = &Skip> {
        self.0.iter().filter(move |skip| skip.cause == cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_skip_is_listed_once_and_only_missing_packages_are_findings() {
        let mut skips = Skips::default();
        skips.add("mounts", "Machine\tneeds root\n");
        skips.add("web", "Package\tno chromium\nPackage\tno chromium\n");

        assert_eq!(
            skips.report(),
            "skipped in whole or in part, because this machine cannot run them:\n  mounts: needs \
             root\nskipped in whole or in part, because a package is missing:\n  web: no chromium\n"
        );
        assert_eq!(skips.preventable(), ["web must not be skipped in CI: no chromium"]);
    }
}
