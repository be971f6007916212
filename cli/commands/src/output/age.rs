//! Formats durations as kubectl does.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Formats the time since a Unix timestamp in milliseconds: `5s`, `3m12s`, `4h`, `12d`.
pub(crate) fn age(since_ms: u64) -> String {
    if since_ms == 0 {
        return "-".into();
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    elapsed(now.saturating_sub(Duration::from_millis(since_ms)))
}

/// Formats a duration with at most two units.
pub fn elapsed(span: Duration) -> String {
    muster_apimachinery::age(span.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_read_as_in_kubectl() {
        let shown: Vec<String> = [0, 119, 120, 125, 3000, 8000, 14_700, 40_000, 200_000]
            .map(|seconds| elapsed(Duration::from_secs(seconds)))
            .into();
        assert_eq!(shown, ["0s", "119s", "2m", "2m5s", "50m", "133m", "4h5m", "11h", "2d7h"]);
        assert_eq!(age(0), "-");
    }
}
