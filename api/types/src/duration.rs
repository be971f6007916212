//! Parses the durations that users write in flags, manifests and annotations.

use std::time::Duration;

use thiserror::Error;

const NANOS_PER_SECOND: u128 = 1_000_000_000;
const SECONDS_PER_DAY: u64 = 86_400;
/// Further digits of a fraction are worth less than a nanosecond in every unit.
const MAX_FRACTION_DIGITS: usize = 18;

/// The meaning of a number without a unit. `0` never needs one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BareNumber {
    /// It is an error.
    Refused,
    Seconds,
    /// Minutes, as in Slurm. This also admits Slurm's short forms, which are ambiguous elsewhere:
    /// `MINUTES:SECONDS`, `DAYS-HOURS` and `DAYS-HOURS:MINUTES`.
    SlurmMinutes,
}

/// Why a text is not a duration.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DurationError {
    #[error("{0:?} is not a duration; write it as 90s, 1h30m, 1.5h, 2d or 2:00:00")]
    Malformed(String),
    #[error("unknown unit {0:?}; use s, m, h or d")]
    UnknownUnit(String),
    #[error("add a unit (s, m, h or d), as in {0}d")]
    MissingUnit(String),
    #[error("too long")]
    TooLong,
}

/// Parses a duration in Go's notation with the additional unit `d` (`90s`, `1h30m`, `1.5d`), in the
/// form `[DAYS-]HOURS:MINUTES:SECONDS`, or as a bare number.
///
/// # Errors
/// The text has none of these forms, or the duration is negative or overflows.
pub fn parse_duration(text: &str, bare: BareNumber) -> Result<Duration, DurationError> {
    if text.contains(char::is_alphabetic) { with_units(text) } else { without_units(text, bare) }
}

fn with_units(text: &str) -> Result<Duration, DurationError> {
    let malformed = || DurationError::Malformed(text.to_owned());
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut total: u128 = 0;
    while !rest.is_empty() {
        let (whole, tail) = split_while(rest, |c| c.is_ascii_digit());
        let (fraction, tail) = match tail.strip_prefix('.') {
            Some(tail) => split_while(tail, |c| c.is_ascii_digit()),
            None => ("", tail),
        };
        let (unit, tail) = split_while(tail, char::is_alphabetic);
        if unit.is_empty() || whole.is_empty() && fraction.is_empty() {
            return Err(malformed());
        }

        let nanos = scale(whole, fraction, nanos_in(unit)?);
        total = nanos.and_then(|nanos| total.checked_add(nanos)).ok_or(DurationError::TooLong)?;
        rest = tail;
    }

    let seconds = u64::try_from(total / NANOS_PER_SECOND).map_err(|_| DurationError::TooLong)?;
    Ok(Duration::new(seconds, (total % NANOS_PER_SECOND) as u32))
}

fn split_while(text: &str, accepts: fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !accepts(c)).unwrap_or(text.len()))
}

fn nanos_in(unit: &str) -> Result<u128, DurationError> {
    match unit {
        "ns" => Ok(1),
        // Go accepts both the micro sign and the Greek letter.
        "us" | "\u{b5}s" | "\u{3bc}s" => Ok(1_000),
        "ms" => Ok(1_000_000),
        "s" => Ok(NANOS_PER_SECOND),
        "m" => Ok(60 * NANOS_PER_SECOND),
        "h" => Ok(3600 * NANOS_PER_SECOND),
        "d" => Ok(u128::from(SECONDS_PER_DAY) * NANOS_PER_SECOND),
        _ => Err(DurationError::UnknownUnit(unit.to_owned())),
    }
}

/// Multiplies a decimal number by `factor` without floating point, so that `1.1h` is exact. Returns
/// `None` on overflow.
fn scale(whole: &str, fraction: &str, factor: u128) -> Option<u128> {
    let number =
        |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse::<u128>().ok() };
    let fraction = &fraction[..fraction.len().min(MAX_FRACTION_DIGITS)];
    let part = number(fraction)? * factor / 10_u128.pow(fraction.len() as u32);
    number(whole)?.checked_mul(factor)?.checked_add(part)
}

fn without_units(text: &str, bare: BareNumber) -> Result<Duration, DurationError> {
    let malformed = || DurationError::Malformed(text.to_owned());
    let number = |digits: &str| digits.parse::<u64>().map_err(|_| malformed());
    let (days, clock) = match text.split_once('-') {
        Some((days, clock)) => (Some(number(days)?), clock),
        None => (None, text),
    };
    let fields = clock.split(':').map(number).collect::<Result<Vec<_>, _>>()?;

    let factors: &[u64] = match (days, &fields[..], bare) {
        (_, [_, _, _], _) | (Some(_), [_] | [_, _], BareNumber::SlurmMinutes) => &[3600, 60, 1],
        (None, [_] | [_, _], BareNumber::SlurmMinutes) => &[60, 1],
        (None, [0], _) | (None, [_], BareNumber::Seconds) => &[1],
        (None, [_], BareNumber::Refused) => {
            return Err(DurationError::MissingUnit(text.to_owned()));
        }
        _ => return Err(malformed()),
    };

    let mut seconds = u128::from(days.unwrap_or(0)) * u128::from(SECONDS_PER_DAY);
    for (field, factor) in fields.iter().zip(factors) {
        seconds += u128::from(*field) * u128::from(*factor);
    }
    u64::try_from(seconds).map(Duration::from_secs).map_err(|_| DurationError::TooLong)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MEANINGS: [BareNumber; 3] =
        [BareNumber::Refused, BareNumber::Seconds, BareNumber::SlurmMinutes];

    fn seconds(text: &str, bare: BareNumber) -> Option<u64> {
        parse_duration(text, bare).ok().map(|span| span.as_secs())
    }

    #[test]
    fn units_mean_what_they_do_in_go() {
        for (text, nanos) in [
            ("0", 0),
            ("+5s", 5_000_000_000),
            ("5.s", 5_000_000_000),
            (".5s", 500_000_000),
            ("1.004s", 1_004_000_000),
            ("12\u{b5}s", 12_000),
            ("10.5s4m", 250_500_000_000),
            ("1h2m3s4ms5us6ns", 3_723_004_005_006),
            ("1.1h", 3_960_000_000_000),
            ("0.100000000000000000000h", 360_000_000_000),
        ] {
            for bare in MEANINGS {
                assert_eq!(parse_duration(text, bare), Ok(Duration::from_nanos(nanos)), "{text}");
            }
        }
    }

    #[test]
    fn short_forms_depend_on_the_meaning_of_a_bare_number() {
        for (text, expected) in [
            ("30", [None, Some(30), Some(1800)]),
            ("1:30", [None, None, Some(90)]),
            ("1-2", [None, None, Some(93_600)]),
            ("1-02:03", [None, None, Some(93_780)]),
            ("2:00:05", [Some(7205); 3]),
            ("1-02:03:04", [Some(93_784); 3]),
        ] {
            assert_eq!(MEANINGS.map(|bare| seconds(text, bare)), expected, "{text}");
        }
    }

    #[test]
    fn errors_name_the_fault() {
        let error = |text| parse_duration(text, BareNumber::Refused).unwrap_err();
        for text in ["", "s", ".s", "-5s", "-5", "1m30", "1 h", "1.5", "1.2.3s", "1:2:3:4", "1h:30"]
        {
            assert_eq!(error(text), DurationError::Malformed(text.into()));
        }
        assert_eq!(error("2y"), DurationError::UnknownUnit("y".into()));
        assert_eq!(error("30"), DurationError::MissingUnit("30".into()));
        assert_eq!(error("9999999999999999999d"), DurationError::TooLong);
        assert_eq!(error("9999999999999999999:00:00"), DurationError::TooLong);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn all_spellings_of_a_duration_agree(total in 0..100_000_000_u64) {
            let [d, h, m, s] = [total / 86_400, total / 3600 % 24, total / 60 % 60, total % 60];
            for text in [
                format!("{total}s"),
                format!("{total}000ms"),
                format!("{d}d{h}h{m}m{s}s"),
                format!("{d}-{h}:{m:02}:{s:02}"),
                format!("{}:{m:02}:{s:02}", total / 3600),
            ] {
                for bare in MEANINGS {
                    prop_assert_eq!(parse_duration(&text, bare), Ok(Duration::from_secs(total)));
                }
            }
        }

        #[test]
        fn fractions_are_exact(hours in 0..1000_u64, thousandths in 0..1000_u64) {
            let text = format!("{hours}.{thousandths:03}h");
            let expected = Duration::from_millis((hours * 1000 + thousandths) * 3600);
            prop_assert_eq!(parse_duration(&text, BareNumber::Refused), Ok(expected));
        }

        #[test]
        fn a_text_that_needs_no_default_unit_means_the_same_everywhere(text in "[0-9.:+dhmsé -]{0,6}|[0-9]{0,45}(\\.[0-9]{0,45})?d") {
            let [strict, in_seconds, in_minutes] = MEANINGS.map(|bare| parse_duration(&text, bare));
            if strict.is_ok() {
                prop_assert_eq!(&strict, &in_seconds);
                prop_assert_eq!(&strict, &in_minutes);
            }
        }
    }
}
