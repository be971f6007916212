//! Hands out the node's idle cores to the standbys that wait for some.

use std::time::Duration;

use muster_machine::IdleTime;
use parking_lot::Mutex;

/// The idle time is averaged over at least this long.
pub(super) const MEASURING_TIME: Duration = Duration::from_secs(1);
/// An average over a longer time says too little about the present.
const MAX_MEASURING_TIME: Duration = Duration::from_secs(5);
/// The idle share of a core that an interpreter needs. The daemons keep any core from being all
/// idle.
const SHARE_PER_INTERPRETER: f64 = 0.75;

/// The latest measurement. All standbys share it, so that they do not all take the same core.
#[derive(Debug, Default)]
pub(super) struct IdleCores(Mutex<Option<Measurement>>);

#[derive(Debug)]
struct Measurement {
    time: IdleTime,
    /// The cores that were idle, less those that standbys have taken since.
    free: f64,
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
                free: earlier.map_or(0.0, |earlier| time.idle_cores_since(&earlier)),
            });
        }

        let Some(measurement) = &mut *latest else { return false };
        // On an idle node, even more interpreters than cores disturb nobody.
        let wanted = (interpreters as f64).min(measurement.time.cores.into());
        let has_enough = measurement.free >= wanted * SHARE_PER_INTERPRETER;
        if has_enough {
            measurement.free -= wanted;
        }
        has_enough
    }
}
