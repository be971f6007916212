//! Metrics in lines of text.

use muster_model::Timestamp;
use regex::bytes::{Regex, RegexBuilder};

/// `name=value`, with what Katib's filter takes for a number, and with what is none: a loss that has become `nan` is no number
/// that was left out.
const DEFAULT: &str =
    r"([\w|./-]+)\s*=\s*([+-]?(?:(?:\d+(?:\.\d*)?|\.\d+)(?:e[+-]?\d+)?|nan\b|inf(?:inity)?\b))";

/// The largest compiled expression, in bytes.
const MOST: usize = 1 << 20;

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
    all: Vec<Regex>,
    is_default: bool,
}

/// A value in a line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) name: String,
    pub(super) value: String,
}

impl Filters {
    /// The default one if there are none.
    pub(super) fn new(filters: &[String]) -> Result<Self, InvalidFilter> {
        let compile = |text: &str, any_case: bool| {
            let mut builder = RegexBuilder::new(text);
            builder.unicode(false).case_insensitive(any_case).size_limit(MOST);
            builder.build().map_err(|source| InvalidFilter { filter: text.to_owned(), source })
        };
        let all = match filters {
            [] => vec![compile(DEFAULT, true)?],
            some => some.iter().map(|text| compile(text, false)).collect::<Result<_, _>>()?,
        };
        Ok(Self { all, is_default: filters.is_empty() })
    }

    pub(super) fn find(&self, line: &[u8], wanted: &[String]) -> Vec<Found> {
        let text = |group: Option<regex::bytes::Match<'_>>| {
            let group = group.map(|group| String::from_utf8_lossy(group.as_bytes()));
            group.map(|group| group.trim().to_owned()).filter(|group| !group.is_empty())
        };
        let matches = self.all.iter().flat_map(|filter| filter.captures_iter(line));
        let found = matches.filter_map(|found| Some((text(found.get(1))?, text(found.get(2))?)));
        let found = found.filter_map(|(name, value)| {
            let is_wanted = |name: &str| wanted.iter().any(|wanted| wanted == name);
            let tail = name.rsplit(['/', '.']).next().unwrap_or_default();
            // As with Katib, `val/loss=0.3` is the loss, unless `val/loss` is a metric of its own.
            match is_wanted(&name) {
                true => Some(Found { name, value }),
                false if self.is_default && is_wanted(tail) => {
                    Some(Found { name: tail.to_owned(), value })
                }
                false => None,
            }
        });
        found.collect()
    }
}

/// Whether a text stands in a line.
pub(super) fn contains(line: &[u8], text: &[u8]) -> bool {
    !text.is_empty() && line.windows(text.len()).any(|part| part == text)
}

/// The time with which a line begins.
pub(super) fn time_of(line: &[u8]) -> Option<Timestamp> {
    let end = line.iter().position(|byte| *byte == b' ')?;
    rfc3339(std::str::from_utf8(&line[..end]).ok()?)
}

/// A time as text, or in seconds since 1970.
pub(super) fn time_in_json(value: &serde_json::Value) -> Option<Timestamp> {
    match value {
        serde_json::Value::String(text) => rfc3339(text),
        other => other.as_f64().filter(|seconds| *seconds >= 0.0).map(seconds),
    }
}

/// A time in seconds since 1970.
pub(super) fn seconds(seconds: f64) -> Timestamp {
    Timestamp((seconds * 1000.0) as u64)
}

fn rfc3339(text: &str) -> Option<Timestamp> {
    let time: jiff::Timestamp = text.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok().map(Timestamp)
}
