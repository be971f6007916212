//! Waiting for conditions.

use std::time::{Duration, Instant};

/// The default timeout. Four torch ranks on two busy cores need more than two minutes.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls until `poll` returns a value.
///
/// # Panics
/// Panics after five minutes.
#[track_caller]
pub fn until<T>(description: &str, poll: impl FnMut() -> Option<T>) -> T {
    until_within(DEFAULT_TIMEOUT, description, poll)
}

/// Polls until `poll` returns a value.
///
/// # Panics
/// Panics after `timeout`.
#[track_caller]
pub fn until_within<T>(
    timeout: Duration,
    description: &str,
    mut poll: impl FnMut() -> Option<T>,
) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {timeout:?} waiting until {description}"
        );
        std::thread::park_timeout(POLL_INTERVAL);
    }
}
