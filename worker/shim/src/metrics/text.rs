//! Metrics in lines of text.

use muster_model::Timestamp;
use regex::bytes::{Regex, RegexBuilder};

/// Matches `name=value`. It accepts the numbers of Katib's default filter, and also `nan` and
/// `inf`, so that a diverged loss is not mistaken for a missing value.
const DEFAULT_FILTER: &str =
    r"([\w|./-]+)\s*=\s*([+-]?(?:(?:\d+(?:\.\d*)?|\.\d+)(?:e[+-]?\d+)?|nan\b|inf(?:inity)?\b))";

/// The size limit of a compiled regular expression.
const MAX_REGEX_BYTES: usize = 1 << 20;

/// A filter that does not compile as a regular expression.
#[derive(Debug, thiserror::Error)]
#[error("{filter}: {source}")]
pub(crate) struct InvalidFilter {
    filter: String,
    source: regex::Error,
}

/// Regular expressions, each with a group for the name and one for the value.
#[derive(Debug)]
pub(super) struct Filters {
    regexes: Vec<Regex>,
    is_default: bool,
}

/// A value in a line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) name: String,
    pub(super) value: String,
}

impl Filters {
    /// Compiles `filters`, or the default filter if there are none.
    pub(super) fn new(filters: &[String]) -> Result<Self, InvalidFilter> {
        let compile = |text: &str, ignore_case: bool| {
            let mut builder = RegexBuilder::new(text);
            builder.unicode(false).case_insensitive(ignore_case).size_limit(MAX_REGEX_BYTES);
            builder.build().map_err(|source| InvalidFilter { filter: text.to_owned(), source })
        };
        let regexes = match filters {
            [] => vec![compile(DEFAULT_FILTER, true)?],
            custom => custom.iter().map(|text| compile(text, false)).collect::<Result<_, _>>()?,
        };
        Ok(Self { regexes, is_default: filters.is_empty() })
    }

    pub(super) fn find(&self, line: &[u8], wanted: &[String]) -> Vec<Sample> {
        let text = |group: Option<regex::bytes::Match<'_>>| {
            let group = group.map(|group| String::from_utf8_lossy(group.as_bytes()));
            group.map(|group| group.trim().to_owned()).filter(|group| !group.is_empty())
        };
        let matches = self.regexes.iter().flat_map(|filter| filter.captures_iter(line));
        let found = matches.filter_map(|found| Some((text(found.get(1))?, text(found.get(2))?)));
        let found = found.filter_map(|(name, value)| {
            let is_wanted = |name: &str| wanted.iter().any(|wanted| wanted == name);
            let tail = name.rsplit(['/', '.']).next().unwrap_or_default();
            // As in Katib, `val/loss=0.3` counts as `loss`, unless `val/loss` is a metric of its
            // own.
            match is_wanted(&name) {
                true => Some(Sample { name, value }),
                false if self.is_default && is_wanted(tail) => {
                    Some(Sample { name: tail.to_owned(), value })
                }
                false => None,
            }
        });
        found.collect()
    }
}

/// Whether `line` contains `text`.
pub(super) fn contains(line: &[u8], text: &[u8]) -> bool {
    !text.is_empty() && line.windows(text.len()).any(|part| part == text)
}

/// Parses the timestamp at the start of a line.
pub(super) fn time_of(line: &[u8]) -> Option<Timestamp> {
    let end = line.iter().position(|byte| *byte == b' ')?;
    rfc3339(std::str::from_utf8(&line[..end]).ok()?)
}

/// Parses a timestamp given as RFC 3339 text or as seconds since the Unix epoch.
pub(super) fn time_in_json(value: &serde_json::Value) -> Option<Timestamp> {
    match value {
        serde_json::Value::String(text) => rfc3339(text),
        other => other.as_f64().filter(|seconds| *seconds >= 0.0).map(seconds),
    }
}

/// Converts seconds since the Unix epoch to a timestamp.
pub(super) fn seconds(seconds: f64) -> Timestamp {
    Timestamp((seconds * 1000.0) as u64)
}

fn rfc3339(text: &str) -> Option<Timestamp> {
    let time: jiff::Timestamp = text.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok().map(Timestamp)
}
