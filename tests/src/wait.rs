//! Waiting for conditions.

use std::io::{BufRead as _, BufReader};
use std::process::Child;
use std::time::{Duration, Instant};

/// Long enough for shell jobs, and short enough that a broken wait is reported soon.
const QUICK_TIMEOUT: Duration = Duration::from_secs(30);
/// Four torch ranks on two busy cores need more than two minutes.
const LONG_TIMEOUT: Duration = Duration::from_secs(300);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Most polls start a client. Without longer pauses after slow polls, the tests that wait would
/// take the cores from those that work.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The length of a pause, as a multiple of the time that the poll took.
const PAUSE_PER_POLL: u32 = 4;

/// Returns how long a wait may take: 30 s under plain `cargo test`, and five minutes in runs that
/// include the slower tiers and in benchmarks. `MUSTER_TEST_TIMEOUT` overrides it, in seconds.
///
/// # Panics
/// Panics if that variable is not a number.
pub fn default_timeout() -> Duration {
    if let Ok(seconds) = std::env::var("MUSTER_TEST_TIMEOUT") {
        return Duration::from_secs(seconds.parse().expect("MUSTER_TEST_TIMEOUT is a number"));
    }
    let includes_slow_tests = std::env::args_os()
        .any(|argument| argument == "--ignored" || argument == "--include-ignored");
    if cfg!(debug_assertions) && !includes_slow_tests { QUICK_TIMEOUT } else { LONG_TIMEOUT }
}

/// Polls until `poll` returns a value.
///
/// # Panics
/// Panics after [`default_timeout`].
#[track_caller]
pub fn until<T>(description: &str, poll: impl FnMut() -> Option<T>) -> T {
    until_within(default_timeout(), description, poll)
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
    // Benchmarks need the precision of short pauses.
    let is_benchmark = std::env::args_os().any(|argument| argument == "--bench");
    let max_pause = if is_benchmark { MIN_POLL_INTERVAL } else { MAX_POLL_INTERVAL };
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
        std::thread::park_timeout(pause.clamp(MIN_POLL_INTERVAL, max_pause));
    }
}

/// Waits until a child writes a line with `text` to its piped standard error.
///
/// # Panics
/// If the child closes the pipe first, or the default timeout passes.
pub fn until_message(child: &mut Child, text: &str) {
    let mut stderr = child.stderr.take().expect("standard error is piped");
    let wanted = text.to_owned();
    let reader = std::thread::spawn(move || {
        let mut lines = BufReader::new(&mut stderr).lines().map_while(Result::ok);
        lines.any(|line| line.contains(&wanted)).then_some(stderr)
    });
    until(&format!("the message {text:?}"), || reader.is_finished().then_some(()));
    child.stderr = reader.join().expect("reading does not panic");
    assert!(child.stderr.is_some(), "the program ended without the message {text:?}");
}
