//! Fires the timers that are due.
//!
//! The work per tick is limited, because its changes must fit into one entry and each timer may
//! restart a gang of thousands of ranks. The remaining timers are still due, so the next tick
//! follows immediately.

use muster_model::{AfterStop, GangPhase};

use crate::command::Accepted;
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::{TimerKey, TimerKind};
use crate::training;

/// A tick stops firing timers once it has changed this many records.
const MAX_RECORDS: usize = 10_000;

pub(super) fn decide(draft: &mut Draft<'_>) -> Accepted {
    let due: Vec<TimerKey> = draft.base.due(draft.now).collect();
    let start = draft.size();
    for key in due {
        if draft.size() - start > MAX_RECORDS {
            break;
        }
        // An earlier timer of the same tick may have cancelled or moved this one.
        if draft.timer(key).is_some_and(|timer| timer.at <= draft.now) {
            draft.cancel_timer(key.job, key.kind);
            fire(draft, key);
        }
    }
    Accepted::Done
}

fn fire(draft: &mut Draft<'_>, key: TimerKey) {
    let phase = draft.expect_gang(key.job).phase;
    match key.kind {
        TimerKind::Deadline => lifecycle::run_time::timer_fired(draft, key.job),
        TimerKind::Array => lifecycle::array::timer_fired(draft, key.job),
        TimerKind::TimeToLive => lifecycle::expire(draft, key.job),
        TimerKind::Backoff if matches!(phase, GangPhase::Backoff { .. }) => {
            lifecycle::restart_now(draft, key.job);
        }
        TimerKind::Drain if matches!(phase, GangPhase::Draining { .. }) => {
            lifecycle::name_stopped_replicas(draft, key.job, lifecycle::StopCause::Interrupted);
            lifecycle::stop(draft, key.job, AfterStop::Release);
        }
        TimerKind::Training => training::timer_fired(draft, key.job),
        TimerKind::Resize => lifecycle::resize(draft, key.job),
        TimerKind::Evict => lifecycle::evict_from_tainted(draft, key.job),
        TimerKind::Backoff | TimerKind::Drain => {}
    }
}
