//! Waiting for conditions.

use std::time::{Duration, Instant};

/// The default timeout. Four torch ranks on two busy cores need more than two minutes.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Most polls start a client. Without longer pauses after slow polls, the tests that wait would
/// take the cores from those that work. Benchmarks are optimized, and keep the precision of short
/// pauses.
const MAX_POLL_INTERVAL: Duration =
    if cfg!(debug_assertions) { Duration::from_millis(300) } else { MIN_POLL_INTERVAL };
/// The length of a pause, as a multiple of the time that the poll took.
const PAUSE_PER_POLL: u32 = 4;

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
        let polled = Instant::now();
        if let Some(found) = poll() {
            return found;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {timeout:?} waiting until {description}"
        );
        let pause = polled.elapsed() * PAUSE_PER_POLL;
        std::thread::park_timeout(pause.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
}
