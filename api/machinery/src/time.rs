//! Times and ages as Kubernetes writes them.

use jiff::Timestamp;

/// A time of RFC 3339 in UTC or with an offset, in Unix seconds; fractions are dropped. `None` when
/// it is none, or lies before 1970.
pub fn parse_time(text: &str) -> Option<u64> {
    let time: Timestamp = text.parse().ok()?;
    u64::try_from(time.as_second()).ok()
}

/// Unix seconds as RFC 3339 in UTC; the last moment of the calendar for what lies behind it.
pub fn rfc3339(seconds: u64) -> String {
    muster_model::Timestamp(seconds.saturating_mul(1000)).to_rfc3339()
}

/// As [`rfc3339`], with microseconds where they are given. `None` behind the end of the calendar.
pub(crate) fn written(seconds: u64, micros: Option<u64>) -> Option<String> {
    let micros_in_second = i32::try_from(micros.unwrap_or(0) % 1_000_000).ok()?;
    let time = Timestamp::new(i64::try_from(seconds).ok()?, micros_in_second * 1000).ok()?;
    Some(if micros.is_some() { format!("{time:.6}") } else { time.to_string() })
}

/// An age in seconds as `k8s.io/apimachinery/pkg/util/duration.HumanDuration` writes it: two units
/// while it is young.
pub fn age(seconds: u64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = seconds / 86_400;
    let two = |first: u64, unit: &str, rest: u64, small: &str| match rest {
        0 => format!("{first}{unit}"),
        rest => format!("{first}{unit}{rest}{small}"),
    };
    match seconds {
        0..120 => format!("{seconds}s"),
        120..600 => two(minutes, "m", seconds % 60, "s"),
        600..10_800 => format!("{minutes}m"),
        10_800..28_800 => two(hours, "h", minutes % 60, "m"),
        28_800..172_800 => format!("{hours}h"),
        172_800..691_200 => two(days, "d", hours % 24, "h"),
        _ if days < 730 => format!("{days}d"),
        _ if days < 2920 => two(days / 365, "y", days % 365, "d"),
        _ => format!("{}y", days / 365),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_with_fractions_and_offsets() {
        for text in
            ["2023-11-14T22:13:20Z", "2023-11-14T22:13:20.123456Z", "2023-11-14T23:43:20+01:30"]
        {
            assert_eq!(parse_time(text), Some(1_700_000_000), "{text}");
        }
        assert_eq!(parse_time("1970-01-01T00:00:00Z"), Some(0));
        assert_eq!(parse_time("2024-02-29T00:00:00Z"), Some(1_709_164_800));
        for wrong in [
            "",
            "x",
            "2023-11-14",
            "2023-13-14T22:13:20Z",
            "2023-11-14T22:13:20",
            "2023-11-14T22:13:2éZ",
        ] {
            assert_eq!(parse_time(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn what_is_written_reads_back() {
        for seconds in [0, 951_782_400, 1_709_164_800, 1_700_000_000, 4_102_444_799] {
            assert_eq!(parse_time(&rfc3339(seconds)), Some(seconds));
        }
        assert_eq!(rfc3339(1_795_426_506), "2026-11-23T09:35:06Z");
        assert_eq!(written(0, Some(42)).as_deref(), Some("1970-01-01T00:00:00.000042Z"));
        assert!(rfc3339(u64::MAX).starts_with("9999-12-"));
        assert_eq!(written(u64::MAX, Some(0)), None);
    }

    #[test]
    fn ages_have_two_units_while_they_are_young() {
        let cases = [
            (5, "5s"),
            (119, "119s"),
            (120, "2m"),
            (123, "2m3s"),
            (700, "11m"),
            (14_700, "4h5m"),
            (30_000, "8h"),
            (180_000, "2d2h"),
            (864_000, "10d"),
            (800 * 86_400, "2y70d"),
            (3000 * 86_400, "8y"),
        ];
        for (seconds, expected) in cases {
            assert_eq!(age(seconds), expected, "{seconds}");
        }
    }
}
