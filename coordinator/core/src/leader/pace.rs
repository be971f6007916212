//! Decides when to run the planner. A single job is placed at once. During a burst of submissions,
//! planning waits for a pause, so that starting the first jobs does not compete with accepting the
//! rest. Slurm's `batch_sched_delay` does the same, with up to 3 s.

use muster_model::Millis;

/// This many submissions within [`BURST_WINDOW`] are a burst.
const BURST_SUBMISSIONS: u64 = 4;
/// A burst ends with the first window of this length that has fewer submissions.
const BURST_WINDOW: Millis = Millis(25);
/// Maximum time that a burst delays planning.
const MAX_PLANNING_DELAY: Millis = Millis(500);

/// The start of the current window, and the total number of submissions at that time.
#[derive(Debug, Clone, Copy, Default)]
struct Window {
    since: Millis,
    submissions: u64,
}

/// Delays planning during bursts of submissions.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PlanPacer {
    window: Window,
    /// When the current burst was detected.
    burst: Option<Millis>,
}

impl PlanPacer {
    /// Returns `Ok` if planning should run now, or else the delay before the next check.
    pub(super) fn plan_now(&mut self, now: Millis, submissions: u64) -> Result<(), Millis> {
        let since = |moment: Millis| Millis(now.0.saturating_sub(moment.0));
        let arrived = submissions.saturating_sub(self.window.submissions);
        let window_is_over = since(self.window.since) >= BURST_WINDOW;
        if window_is_over {
            self.window = Window { since: now, submissions };
        }
        match self.burst {
            Some(began) if since(began) < MAX_PLANNING_DELAY => {
                if window_is_over && arrived < BURST_SUBMISSIONS {
                    self.burst = None;
                    return Ok(());
                }
                Err(BURST_WINDOW)
            }
            // The burst continues, but the jobs that have arrived so far are placed.
            Some(_) => {
                self.burst = Some(now);
                Ok(())
            }
            None if !window_is_over && arrived >= BURST_SUBMISSIONS => {
                self.burst = Some(now);
                Err(BURST_WINDOW)
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether planning runs for each pair of time (ms) and total submissions.
    fn decisions(samples: &[(u64, u64)]) -> Vec<bool> {
        let mut pace = PlanPacer::default();
        let plans = |&(at, submissions)| pace.plan_now(Millis(at), submissions).is_ok();
        samples.iter().map(plans).collect()
    }

    #[test]
    fn a_lone_job_and_one_after_the_other_are_placed_at_once() {
        assert_eq!(decisions(&[(1000, 1)]), [true]);
        let one_by_one: Vec<_> = (1..50).map(|n| (1000 + n * 10, n)).collect();
        assert_eq!(decisions(&one_by_one), vec![true; 49]);
    }

    #[test]
    fn many_jobs_of_one_call_are_placed_at_once() {
        assert_eq!(decisions(&[(1000, 1), (1002, 1)]), [true, true]);
    }

    #[test]
    fn a_burst_is_placed_when_it_pauses() {
        let samples = [(1000, 1), (1003, 3), (1008, 6), (1033, 20), (1058, 40), (1083, 41)];
        assert_eq!(decisions(&samples), [true, true, false, false, false, true]);
    }

    #[test]
    fn a_burst_without_an_end_is_placed_every_half_second() {
        let samples: Vec<_> = (0..200).map(|n| (1000 + n * 25, n * 10)).collect();
        let decided = decisions(&[&[(999, 0), (999, 9)], samples.as_slice()].concat());
        let rounds = decided.iter().filter(|planned| **planned).count();
        // The test covers five seconds; the first round precedes the burst.
        assert!((9..=12).contains(&rounds), "{rounds}: {decided:?}");
        let longest = decided.split(|planned| *planned).map(<[bool]>::len).max();
        assert!(longest.is_some_and(|rounds| rounds <= 21), "{decided:?}");
    }
}
