//! Tracks the time of the last request.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The time of the last admitted request.
#[derive(Debug, Clone)]
pub struct Activity(Arc<Mutex<Instant>>);

impl Activity {
    /// Creates a tracker that counts the current time as the last activity.
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    /// Records a request.
    pub fn touch(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Returns the time of the last request.
    pub fn last(&self) -> Instant {
        *self.0.lock()
    }
}

impl Default for Activity {
    fn default() -> Self {
        Self::new()
    }
}
