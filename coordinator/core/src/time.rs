//! The time with which commands are decided.
//!
//! The state's time never goes back. If a clock ran ahead and is then corrected, every timer would
//! stall until the clock reached its old value, possibly for hours and even under the next leader.
//! Instead, time continues from the state's value at half speed until the clock catches up.

use muster_model::Timestamp;

/// Maximum time between two clock readings. A larger step means that the clock was set.
const MAX_CLOCK_STEP_MILLIS: u64 = 1000;

/// Derives a monotonic time from a clock that may jump.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Time {
    /// The last clock reading.
    clock: Timestamp,
    now: Timestamp,
    /// Elapsed milliseconds that are not yet added to `now`.
    remainder: u64,
}

impl Time {
    /// Returns the current time, given a clock reading and the state's latest time.
    pub(crate) fn advance(&mut self, clock: Timestamp, state_time: Timestamp) -> Timestamp {
        let elapsed = self.remainder + clock.since(self.clock).0.min(MAX_CLOCK_STEP_MILLIS);
        self.clock = clock;
        self.now = self.now.max(state_time);
        if clock >= self.now {
            (self.now, self.remainder) = (clock, 0);
        } else {
            (self.now, self.remainder) = (Timestamp(self.now.0 + elapsed / 2), elapsed % 2);
        }
        self.now
    }

    /// Returns what the clock will read at the future time `time`.
    pub(crate) fn clock_time_at(&self, time: Timestamp) -> Timestamp {
        let speed = if self.clock < self.now { 2 } else { 1 };
        Timestamp(self.clock.0 + time.since(self.now).0 * speed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MILLIS: u64 = 3_600_000;

    #[test]
    fn it_is_the_clocks_time_as_long_as_that_goes_on() {
        let mut time = Time::default();
        for clock in [5, 5, 70, HOUR_MILLIS, HOUR_MILLIS + 1].map(Timestamp) {
            assert_eq!(time.advance(clock, Timestamp(0)), clock);
            assert_eq!(time.clock_time_at(Timestamp(clock.0 + 9)), Timestamp(clock.0 + 9));
        }
    }

    #[test]
    fn after_a_step_back_it_goes_on_slowly_until_the_clock_has_caught_up() {
        let mut time = Time::default();
        time.advance(Timestamp(HOUR_MILLIS), Timestamp(0));
        let mut last = time.advance(Timestamp(1000), Timestamp(0));
        assert_eq!(last, Timestamp(HOUR_MILLIS));
        assert_eq!(time.clock_time_at(Timestamp(HOUR_MILLIS + 10)), Timestamp(1020));
        for clock in (1001..=2 * HOUR_MILLIS).step_by(37) {
            let now = time.advance(Timestamp(clock), last);
            assert!(now >= last && now >= Timestamp(clock));
            last = now;
        }
        assert_eq!(time.advance(Timestamp(2 * HOUR_MILLIS), last), Timestamp(2 * HOUR_MILLIS));
    }

    #[test]
    fn a_leader_goes_on_from_the_time_of_the_one_before() {
        let mut time = Time::default();
        time.advance(Timestamp(1000), Timestamp(0));
        assert_eq!(
            time.advance(Timestamp(1040), Timestamp(HOUR_MILLIS)),
            Timestamp(HOUR_MILLIS + 20)
        );
    }
}
