//! Cluster time, with which commands are decided. Deadlines, usage and retention are differences
//! of it, so it must follow elapsed time even if the wall clock does not.
//!
//! - A member starts from its wall clock, because nothing else knows how long it was off. It takes
//!   the time of a running cluster instead if that is very different.
//! - Small corrections of the clock are followed: at once if they are forwards, and by running at
//!   half speed if they are backwards.
//! - While the clock is further off than [`MAX_CLOCK_OFFSET`], it is ignored.

use muster_model::{Millis, Timestamp};

/// The largest difference between cluster time and a wall clock that counts as a correction.
pub const MAX_CLOCK_OFFSET: Millis = Millis(300_000);

/// Returns whether two times differ by more than [`MAX_CLOCK_OFFSET`].
pub fn are_far_apart(left: Timestamp, right: Timestamp) -> bool {
    left.0.abs_diff(right.0) > MAX_CLOCK_OFFSET.0
}

/// A machine's clocks at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// The wall clock, which may jump.
    pub wall: Timestamp,
    /// A monotonic clock that keeps running while the machine is suspended.
    pub uptime: Millis,
}

/// Derives cluster time from clock readings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Time {
    /// The uptime of the last reading.
    uptime: Option<Millis>,
    now: Timestamp,
    /// Elapsed milliseconds that are not yet added to `now`.
    remainder: u64,
    /// Whether the clock was far behind the state at the start, as on a machine without a battery.
    /// Its first step past the state's time then tells how long the machine was off.
    awaits_clock: bool,
}

impl Time {
    pub(crate) fn now(&self) -> Timestamp {
        self.now
    }

    /// Advances to a new reading, given the state's latest time.
    pub(crate) fn advance(&mut self, reading: ClockReading, state_time: Timestamp) {
        let ClockReading { wall, uptime } = reading;
        let Some(previous) = self.uptime.replace(uptime) else {
            self.now = wall.max(state_time);
            self.awaits_clock = are_far_apart(wall, self.now);
            return;
        };

        let elapsed = uptime.0.saturating_sub(previous.0) + std::mem::take(&mut self.remainder);
        let expected = self.now.plus(Millis(elapsed)).max(state_time);
        let is_first_setting = self.awaits_clock && wall > expected;
        if are_far_apart(wall, expected) && !is_first_setting {
            self.now = expected;
            return;
        }

        self.awaits_clock = false;
        if wall >= self.now {
            self.now = wall;
        } else {
            self.now = self.now.plus(Millis(elapsed / 2));
            self.remainder = elapsed % 2;
        }
        self.now = self.now.max(state_time);
    }

    /// Follows a log entry that has reset the state's time backwards. The entry may be an old one
    /// that is replayed after a start, so the clock tells how much time has passed since.
    pub(crate) fn rewind(&mut self, state_time: Timestamp) {
        self.now = state_time;
        self.awaits_clock = true;
    }

    /// Continues from another time, which may be earlier.
    pub(crate) fn set(&mut self, time: Timestamp) {
        self.now = time;
        self.awaits_clock = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;
    const YEAR: u64 = 365 * 24 * 60 * MINUTE;
    const START: u64 = 50 * YEAR;

    /// Advances with a state that was last changed at [`START`].
    fn advance(time: &mut Time, wall: u64, uptime: u64) -> u64 {
        let reading = ClockReading { wall: Timestamp(wall), uptime: Millis(uptime) };
        time.advance(reading, Timestamp(START));
        time.now().0
    }

    fn started() -> Time {
        let mut time = Time::default();
        assert_eq!(advance(&mut time, START, 0), START);
        time
    }

    #[test]
    fn time_follows_a_steady_clock_through_a_suspension_and_a_small_step_forwards() {
        let mut time = started();
        for uptime in [0, 70, YEAR, YEAR + 1] {
            assert_eq!(advance(&mut time, START + uptime, uptime), START + uptime);
        }
        assert_eq!(advance(&mut time, START + YEAR + MINUTE, YEAR + 2), START + YEAR + MINUTE);
    }

    #[test]
    fn after_a_small_step_back_time_runs_at_half_speed_until_the_clock_has_caught_up() {
        let mut time = started();
        for uptime in (0..2 * MINUTE - 100).step_by(37) {
            assert_eq!(advance(&mut time, START - MINUTE + uptime, uptime), START + uptime / 2);
        }
        assert_eq!(advance(&mut time, START + 2 * MINUTE, 3 * MINUTE), START + 2 * MINUTE);
    }

    #[test]
    fn a_large_step_in_either_direction_leaves_elapsed_time_unchanged() {
        for stepped in [START + YEAR, START + 6 * MINUTE, START - 6 * MINUTE, 0] {
            let mut time = started();
            for uptime in [40, MINUTE, 100 * MINUTE] {
                assert_eq!(advance(&mut time, stepped + uptime, uptime), START + uptime);
            }
            assert_eq!(
                advance(&mut time, START + 101 * MINUTE, 101 * MINUTE),
                START + 101 * MINUTE
            );
        }
    }

    #[test]
    fn after_a_long_power_off_time_is_that_of_the_clock() {
        assert_eq!(advance(&mut Time::default(), START + YEAR, 5), START + YEAR);
    }

    #[test]
    fn a_clock_that_was_unset_at_the_start_is_followed_once() {
        let mut time = Time::default();
        assert_eq!(advance(&mut time, 0, 0), START);
        assert_eq!(advance(&mut time, MINUTE, MINUTE), START + MINUTE);
        assert_eq!(advance(&mut time, START + YEAR, MINUTE), START + YEAR);
        assert_eq!(advance(&mut time, START + 2 * YEAR, MINUTE + 1), START + YEAR + 1);
    }

    #[test]
    fn a_replayed_reset_leads_to_the_time_of_the_clock() {
        let wall = START + 60 * MINUTE;
        for snapshot_time in [START + YEAR, START + 30 * MINUTE] {
            let mut time = Time::default();
            let reading = ClockReading { wall: Timestamp(wall), uptime: Millis(0) };
            time.advance(reading, Timestamp(snapshot_time));
            time.rewind(Timestamp(START));
            assert_eq!(advance(&mut time, wall + 40, 40), wall + 40);
        }
    }

    #[test]
    fn time_continues_from_that_of_a_previous_leader() {
        let mut time = started();
        let reading = ClockReading { wall: Timestamp(START + 40), uptime: Millis(40) };
        time.advance(reading, Timestamp(START + YEAR));
        assert_eq!(advance(&mut time, START + 100, 100), START + YEAR + 60);
    }
}
