//! The clock for leases. It keeps running while the host is suspended, and is shared by all
//! processes.

use muster_model::Millis;
use rustix::time::{ClockId, clock_gettime};

/// Milliseconds since the machine was booted (`CLOCK_BOOTTIME`, clock_gettime(2)).
pub fn since_boot() -> Millis {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    Millis(seconds * 1000 + u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000)
}
