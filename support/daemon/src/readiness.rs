//! Readiness as a set of latches, as in linkerd2-proxy. Each component takes a latch when it is
//! created and drops it once it has started. The daemon is ready when no latch is held.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Whether a daemon is ready.
#[derive(Debug, Clone, Default)]
pub struct Readiness {
    held: Arc<AtomicUsize>,
}

/// Holds the daemon back from being ready until it is dropped.
#[derive(Debug)]
pub struct Latch {
    held: Arc<AtomicUsize>,
}

impl Readiness {
    /// Takes a latch.
    pub fn latch(&self) -> Latch {
        self.held.fetch_add(1, Ordering::AcqRel);
        Latch { held: Arc::clone(&self.held) }
    }

    /// Whether no latch is held.
    pub fn is_ready(&self) -> bool {
        self.held.load(Ordering::Acquire) == 0
    }
}

impl Drop for Latch {
    fn drop(&mut self) {
        self.held.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_when_every_latch_is_dropped() {
        let readiness = Readiness::default();
        let store = readiness.latch();
        let driver = readiness.latch();
        assert!(!readiness.is_ready());
        drop(store);
        assert!(!readiness.is_ready());
        drop(driver);
        assert!(readiness.is_ready());
    }
}
