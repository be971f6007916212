//! Hands out the node's idle cores to the standbys that wait for some.

use std::time::Duration;

use muster_machine::IdleTime;
use parking_lot::Mutex;

/// The idle time is averaged over at least this long.
pub(super) const MEASURING_TIME: Duration = Duration::from_secs(1);
/// An average over a longer time says too little about the present.
const MAX_MEASURING_TIME: Duration = Duration::from_secs(5);
/// The share of a core that the daemons and the system use on a node that has nothing to do.
const BACKGROUND_LOAD: f64 = 0.15;

/// The latest measurement. All standbys share it, so that they do not all take the same core.
#[derive(Debug, Default)]
pub(super) struct IdleCores(Mutex<Option<Measurement>>);

#[derive(Debug)]
struct Measurement {
    time: IdleTime,
    /// The cores that were idle, less those that standbys have taken since.
    free: usize,
}

/// Returns how many cores nothing needs. A job that uses a part of a core needs all of it: ranks
/// that mostly wait for each other or for a GPU still lose time whenever they share their core.
fn unused_cores(idle_cores: f64) -> usize {
    (idle_cores + BACKGROUND_LOAD) as usize
}

impl IdleCores {
    /// Takes idle cores for the imports of some interpreters. Returns false if there are too few.
    pub(super) fn take(&self, interpreters: usize) -> bool {
        let mut latest = self.0.lock();
        let earlier = latest.as_ref().map(|measurement| measurement.time);
        if earlier.is_none_or(|earlier| earlier.taken.elapsed() >= MEASURING_TIME) {
            let earlier = earlier.filter(|earlier| earlier.taken.elapsed() < MAX_MEASURING_TIME);
            *latest = IdleTime::read().map(|time| Measurement {
                time,
                free: earlier.map_or(0, |earlier| unused_cores(time.idle_cores_since(&earlier))),
            });
        }

        let Some(measurement) = &mut *latest else { return false };
        // On an idle node, even more interpreters than cores disturb nobody.
        let wanted = interpreters.min(measurement.time.cores as usize);
        let has_enough = measurement.free >= wanted;
        if has_enough {
            measurement.free -= wanted;
        }
        has_enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_that_a_job_uses_in_part_is_not_idle() {
        assert_eq!([1.95, 1.6, 0.9, 0.6, 55.7].map(unused_cores), [2, 1, 1, 0, 55]);
    }
}
