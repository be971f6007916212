//! Calendar periods in UTC.

use jiff::tz::Offset;
use muster_model::{Millis, Timestamp};

const HOUR: u64 = 3_600_000;
const DAY: u64 = Millis::DAY.0;

/// The length of the periods into which usage is divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Period {
    Hour,
    Day,
    /// From Monday to Sunday.
    Week,
    Month,
}

impl Period {
    /// The start of the period that contains `at`.
    pub fn start(self, at: Timestamp) -> Timestamp {
        let elapsed = match self {
            Self::Hour => at.0 % HOUR,
            Self::Day => at.0 % DAY,
            // The epoch was a Thursday.
            Self::Week => at.0 % DAY + (at.0 / DAY + 3) % 7 * DAY,
            Self::Month => at.0 % DAY + (day_of_month(at) - 1) * DAY,
        };
        Timestamp(at.0.saturating_sub(elapsed))
    }

    /// The start of the period after the one that contains `at`.
    pub fn end(self, at: Timestamp) -> Timestamp {
        let longest = match self {
            Self::Hour => HOUR,
            Self::Day => DAY,
            Self::Week => 7 * DAY,
            Self::Month => 31 * DAY,
        };
        self.start(Timestamp(self.start(at).0.saturating_add(longest)))
    }
}

/// The day of the month, from 1. Beyond the end of the calendar, every day is the first.
fn day_of_month(at: Timestamp) -> u64 {
    let time = i64::try_from(at.0).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
    time.map_or(1, |time| Offset::UTC.to_datetime(time).day().unsigned_abs().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> Timestamp {
        Timestamp(text.parse::<jiff::Timestamp>().unwrap().as_millisecond().unsigned_abs())
    }

    #[test]
    fn periods_follow_the_calendar() {
        let leap_day = time("2028-02-29T13:20:05Z");
        for (period, start, end) in [
            (Period::Hour, "2028-02-29T13:00:00Z", "2028-02-29T14:00:00Z"),
            (Period::Day, "2028-02-29T00:00:00Z", "2028-03-01T00:00:00Z"),
            (Period::Week, "2028-02-28T00:00:00Z", "2028-03-06T00:00:00Z"),
            (Period::Month, "2028-02-01T00:00:00Z", "2028-03-01T00:00:00Z"),
        ] {
            assert_eq!((period.start(leap_day), period.end(leap_day)), (time(start), time(end)));
            assert_eq!(period.start(time(end)), time(end));
        }
        assert_eq!(Period::Week.end(Timestamp(0)), time("1970-01-05T00:00:00Z"));
    }
}
