//! Parsers for durations on the command line.

use std::time::Duration;

use muster_model::annotations::{ValueType, duration};
use muster_model::{BareNumber, parse_duration};

/// Why a text is not a duration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error(transparent)]
    Invalid(#[from] muster_model::DurationError),
    #[error("use a whole number of seconds")]
    FractionOfSecond,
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

/// Parses a duration in seconds, or with units: 90, 90s, 1m30s, 1.5h.
pub fn seconds(text: &str) -> Result<Duration, DurationError> {
    whole_seconds(text, BareNumber::Seconds)
}

/// A unit is required, because `30` meant as days would delete nearly everything.
pub(crate) fn age(text: &str) -> Result<Duration, DurationError> {
    whole_seconds(text, BareNumber::Refused)
}

/// The API carries seconds, so a fraction would be lost, and `500ms` would mean 0.
fn whole_seconds(text: &str, bare: BareNumber) -> Result<Duration, DurationError> {
    let span = parse_duration(text, bare)?;
    if span.subsec_nanos() == 0 { Ok(span) } else { Err(DurationError::FractionOfSecond) }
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
    use muster_model::DurationError::{Malformed, MissingUnit, TooLong, UnknownUnit};

    use super::*;

    #[test]
    fn durations_have_optional_units_and_ages_need_one() {
        assert_eq!(seconds("90"), Ok(Duration::from_secs(90)));
        assert_eq!(seconds("2h"), Ok(Duration::from_secs(7200)));
        assert_eq!(seconds("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(seconds("1.5h"), Ok(Duration::from_secs(5400)));
        assert_eq!(seconds("500ms"), Err(DurationError::FractionOfSecond));
        assert_eq!(age("0"), Ok(Duration::ZERO));
        assert_eq!(seconds("2y"), Err(UnknownUnit("y".into()).into()));
        assert_eq!(seconds(""), Err(Malformed(String::new()).into()));
        assert_eq!(seconds("9999999999999999999d"), Err(TooLong.into()));
        assert_eq!(age("30"), Err(MissingUnit("30".into()).into()));
        assert_eq!(period("off"), Ok(Period::Forever));
        assert_eq!(period("soon"), Err(DurationError::InvalidPeriod));
    }
}
