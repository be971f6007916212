//! Parsers for durations on the command line.

use std::time::Duration;

use muster_model::annotations::{ValueType, duration};

/// Why a text is not a duration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DurationError {
    #[error("unknown unit {0:?}; use s, m, h or d")]
    UnknownUnit(String),
    #[error("{0:?} is not a duration")]
    Malformed(String),
    #[error("too long")]
    TooLong,
    #[error("add a unit (s, m, h or d), as in {0}d")]
    MissingUnit(String),
    #[error("use {}, or `forever`", ValueType::Duration)]
    InvalidPeriod,
    #[error("too short for the election of a leader; use {}s or more, or never", .0.as_secs())]
    CutOffBelow(Duration),
}

/// How long something is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Period {
    Forever,
    /// A duration as a manifest has it, such as `30d`.
    Limited(String),
}

/// Parses a duration in seconds, or with a unit: 90, 90s, 5m, 2h.
pub(crate) fn seconds(text: &str) -> Result<Duration, DurationError> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let factor = match &text[digits.len()..] {
        "" | "s" => 1,
        "m" => 60,
        "h" => 3600,
        "d" => 86_400,
        unit => return Err(DurationError::UnknownUnit(unit.to_owned())),
    };
    let number: u64 = digits.parse().map_err(|_| DurationError::Malformed(text.to_owned()))?;
    number.checked_mul(factor).map(Duration::from_secs).ok_or(DurationError::TooLong)
}

/// A unit is required, because `30` meant as days would delete nearly everything.
pub(crate) fn age(text: &str) -> Result<Duration, DurationError> {
    if text != "0" && text.ends_with(|c: char| c.is_ascii_digit()) {
        return Err(DurationError::MissingUnit(text.to_owned()));
    }
    seconds(text)
}

pub(crate) fn period(text: &str) -> Result<Period, DurationError> {
    match text {
        "forever" | "off" => Ok(Period::Forever),
        _ if duration(text).is_some() => Ok(Period::Limited(text.to_owned())),
        _ => Err(DurationError::InvalidPeriod),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_optional_units_and_ages_need_one() {
        assert_eq!(seconds("90"), Ok(Duration::from_secs(90)));
        assert_eq!(seconds("2h"), Ok(Duration::from_secs(7200)));
        assert_eq!(seconds("2y"), Err(DurationError::UnknownUnit("y".into())));
        assert_eq!(seconds(""), Err(DurationError::Malformed(String::new())));
        assert_eq!(seconds("9999999999999999999d"), Err(DurationError::TooLong));
        assert_eq!(age("30"), Err(DurationError::MissingUnit("30".into())));
        assert_eq!(period("off"), Ok(Period::Forever));
        assert_eq!(period("soon"), Err(DurationError::InvalidPeriod));
    }
}
