//! The memory allocator.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The coordinator's threads free memory that other threads allocated, thousands of times per
/// second, which mimalloc handles well.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const RELEASE_INTERVAL: Duration = Duration::from_secs(2);

#[allow(unsafe_code, reason = "the crate has no wrapper; any thread may call this at any time")]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns unused memory to the system, unless this thread has done so recently. By itself, mimalloc
/// does that only while it allocates, so an idle daemon would stay at its peak.
pub(crate) fn release_unused_memory() {
    thread_local! {
        static LAST_RELEASE: Cell<Instant> = Cell::new(Instant::now());
    }
    if LAST_RELEASE.get().elapsed() >= RELEASE_INTERVAL {
        mi_collect(false);
        LAST_RELEASE.set(Instant::now());
    }
}
