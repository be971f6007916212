//! Shows the time limit of a job, and what is left of it.

use std::time::Duration;

use muster_apimachinery::rfc3339;
use muster_client::api;
use serde_json::{Value, json};

use crate::output::elapsed;

const MINUTE_MS: u64 = 60_000;
/// From this time on, [`elapsed`] leaves out the minutes.
const LONG_TIME_MS: u64 = 8 * 60 * MINUTE_MS;

fn left_ms(summary: &api::JobSummary) -> Option<u64> {
    let now = jiff::Timestamp::now().as_millisecond().unsigned_abs();
    summary.deadline_ms.map(|at| at.saturating_sub(now)).or(summary.time_left_ms)
}

/// Keeps the minutes of a long time, so that a limit of `12h` does not start with `11h` left.
fn rounded(millis: u64) -> String {
    if millis < LONG_TIME_MS {
        return elapsed(Duration::from_millis(millis));
    }
    exact(millis - millis % MINUTE_MS)
}

/// Formats a limit to the second, such as `1h30m`.
fn exact(millis: u64) -> String {
    let mut rest = millis / 1000;
    let mut text = String::new();
    for (unit, seconds) in [('d', 86_400), ('h', 3600), ('m', 60), ('s', 1)] {
        if rest >= seconds || unit == 's' && text.is_empty() {
            text.push_str(&(rest / seconds).to_string());
            text.push(unit);
            rest %= seconds;
        }
    }
    text
}

/// The cell for a table of jobs.
pub(crate) fn cell(summary: &api::JobSummary) -> Option<String> {
    let per_index = || summary.index_time_limit_ms.map(|limit| format!("{}/index", exact(limit)));
    left_ms(summary).map(rounded).or_else(per_index)
}

pub(crate) fn describe(summary: &api::JobSummary) -> Option<String> {
    let mut parts = Vec::new();
    if let Some(limit) = summary.index_time_limit_ms {
        parts.push(format!("{} for each index", exact(limit)));
    }
    if let Some((limit, left)) = summary.time_limit_ms.zip(left_ms(summary)) {
        let until = summary.deadline_ms.map(|at| format!(", until {}", rfc3339(at / 1000)));
        parts.push(format!(
            "{} ({} left{})",
            exact(limit),
            rounded(left),
            until.unwrap_or_default()
        ));
    }
    (!parts.is_empty()).then(|| parts.join("; in all "))
}

/// Returns null for a job without a limit.
pub(crate) fn to_json(summary: &api::JobSummary) -> Value {
    if summary.time_limit_ms.or(summary.index_time_limit_ms).is_none() {
        return Value::Null;
    }
    let seconds = |millis: Option<u64>| millis.map(|millis| millis / 1000);
    json!({
        "seconds": seconds(summary.time_limit_ms),
        "secondsLeft": seconds(left_ms(summary)),
        "deadline": seconds(summary.deadline_ms).map(rfc3339),
        "secondsPerIndex": seconds(summary.index_time_limit_ms),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_shown_exactly_and_the_time_left_roughly() {
        let mut summary = api::JobSummary::default();
        assert_eq!((cell(&summary), describe(&summary)), (None, None));

        summary.index_time_limit_ms = Some(5_400_000);
        assert_eq!(cell(&summary).unwrap(), "1h30m/index");

        summary.time_limit_ms = Some(90_015_000);
        summary.time_left_ms = Some(40_000_000);
        assert_eq!(cell(&summary).unwrap(), "11h6m");
        assert_eq!(
            describe(&summary).unwrap(),
            "1h30m for each index; in all 1d1h15s (11h6m left)"
        );
        assert_eq!([43_199_500, 90_500].map(rounded), ["11h59m", "90s"]);
    }
}
