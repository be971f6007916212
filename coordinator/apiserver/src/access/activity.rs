//! When somebody last asked for something.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

/// When a request last came.
#[derive(Debug, Clone)]
pub struct Activity(Arc<Mutex<Instant>>);

impl Activity {
    /// From now on.
    #[must_use]
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    /// A request has come.
    pub fn touch(&self) {
        *self.0.lock() = Instant::now();
    }

    /// When that was.
    #[must_use]
    pub fn last(&self) -> Instant {
        *self.0.lock()
    }
}

impl Default for Activity {
    fn default() -> Self {
        Self::new()
    }
}
