//! The time of each test's last pass, kept in a file with lines of seconds, tier and test.
//! For a test that has not run in this checkout, the committed `xtask/suite/times.tsv` counts.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::list::Test;

const COMMITTED: &str = include_str!("../../suite/times.tsv");
const SLOWEST_COUNT: usize = 20;

struct Entry {
    time: Duration,
    tier: String,
}

pub(super) struct Times {
    entries: BTreeMap<String, Entry>,
}

impl Times {
    /// Reads the times of this checkout. They are only estimates, so a missing or damaged file is
    /// no error.
    pub(super) fn read(path: &Path) -> Self {
        let recorded = fs::read_to_string(path).unwrap_or_default();
        Self::parse(&format!("{COMMITTED}{recorded}"))
    }

    /// Parses the lines of a file. The last line of a test counts.
    pub(super) fn parse(text: &str) -> Self {
        let parse_line = |line: &str| {
            let mut fields = line.splitn(3, '\t');
            let time = Duration::try_from_secs_f64(fields.next()?.parse().ok()?).ok()?;
            let tier = fields.next()?.to_owned();
            Some((fields.next()?.to_owned(), Entry { time, tier }))
        };
        Self { entries: text.lines().filter_map(parse_line).collect() }
    }

    pub(super) fn of(&self, test: &Test) -> Option<Duration> {
        self.entries.get(&test.to_string()).map(|entry| entry.time)
    }

    pub(super) fn record(&mut self, test: &Test, time: Duration) {
        self.entries.insert(test.to_string(), Entry { time, tier: test.tier.name().to_owned() });
    }

    /// Writes the file, with the slowest test first.
    pub(super) fn write(&self, path: &Path) -> Result<(), String> {
        let mut entries: Vec<_> = self.entries.iter().collect();
        entries.sort_by_key(|(_, entry)| Reverse(entry.time));

        let mut text = String::new();
        for (test, entry) in entries {
            let _ = writeln!(text, "{:.2}\t{}\t{test}", entry.time.as_secs_f64(), entry.tier);
        }
        fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Returns a list of the slowest of these tests.
    pub(super) fn slowest<'a>(&self, tests: impl Iterator<Item = &'a Test>) -> String {
        let mut timed: Vec<_> = tests.filter_map(|test| Some((test, self.of(test)?))).collect();
        timed.sort_by_key(|(_, time)| Reverse(*time));

        let mut list = String::new();
        for (test, time) in timed.iter().take(SLOWEST_COUNT) {
            let _ = writeln!(list, "{:<7} {:6.1} s  {test}", test.tier.name(), time.as_secs_f64());
        }
        list
    }
}
