//! The time at which `verify --within` ends.

use std::time::{Duration, Instant, SystemTime};

/// Holds the Unix time at which a script that calls `verify` began its own preparations.
const STARTED_VARIABLE: &str = "MUSTER_VERIFY_STARTED";
/// How much longer than usual a test may take and still end in time.
const TIME_MARGIN: f64 = 1.5;

/// The end of a run, apart from its required core.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline(Instant);

impl Deadline {
    /// Returns the deadline for a time such as `60m`, counted from the start of the calling script.
    pub(crate) fn parse(within: &str) -> Result<Self, String> {
        let limit = parse_time(within).ok_or_else(|| {
            format!("--within {within}: write a whole number with a unit, such as 90s, 60m or 2h")
        })?;
        Ok(Self::after(limit.saturating_sub(time_before_start()?)))
    }

    pub(super) fn after(time: Duration) -> Self {
        Self(Instant::now() + time)
    }

    pub(super) fn remaining(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    /// Whether a test that usually takes this long can be expected to end in time.
    pub(super) fn has_room_for(self, usual: Duration) -> bool {
        usual.mul_f64(TIME_MARGIN) < self.remaining()
    }
}

/// Returns how long the calling script had run when this is called, or zero without a script.
pub(crate) fn time_before_start() -> Result<Duration, String> {
    let Ok(text) = std::env::var(STARTED_VARIABLE) else { return Ok(Duration::ZERO) };
    let seconds: u32 = text.parse().map_err(|_| {
        format!("{STARTED_VARIABLE} is {text:?}; set it to the output of `date +%s`")
    })?;
    let started = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.into());
    // The clock may have been set back.
    Ok(started.elapsed().unwrap_or(Duration::ZERO))
}

fn parse_time(text: &str) -> Option<Duration> {
    [('s', 1), ('m', 60), ('h', 3600)].into_iter().find_map(|(unit, seconds)| {
        let count: u32 = text.strip_suffix(unit)?.parse().ok()?;
        Some(Duration::from_secs(u64::from(count) * seconds))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_a_unit() {
        for (text, seconds) in [("90s", 90), ("60m", 3600), ("2h", 7200), ("0s", 0)] {
            assert_eq!(parse_time(text), Some(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["60", "m", "", "-1m", "1.5h", "1h30m", "99999999999999999999h"] {
            assert_eq!(parse_time(text), None, "{text}");
        }
    }

    #[test]
    fn a_test_needs_more_than_its_usual_time() {
        let deadline = Deadline::after(Duration::from_secs(1000));
        assert!(deadline.has_room_for(Duration::from_secs(500)));
        assert!(!deadline.has_room_for(Duration::from_secs(700)));
        assert!(!Deadline::after(Duration::ZERO).has_room_for(Duration::ZERO));
    }
}
