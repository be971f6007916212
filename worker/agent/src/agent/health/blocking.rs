//! Calls to a driver, which may never return.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::warn;

/// A call that takes longer than this counts as blocked. A healthy driver may need several seconds
/// to wake an idle card.
pub(in crate::agent) const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Makes one call at a time, each in a thread of its own. A blocked call therefore holds one
/// thread, and does not keep the runtime from shutting down.
#[derive(Debug)]
pub(in crate::agent) struct BlockingCall<T> {
    pending: Option<(oneshot::Receiver<T>, Instant)>,
}

impl<T: Send + 'static> BlockingCall<T> {
    pub(in crate::agent) fn new() -> Self {
        Self { pending: None }
    }

    /// Whether the last call has not returned its result yet.
    pub(in crate::agent) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns the result of `call`, or of an earlier call that was blocked. Returns `None` if that
    /// has not arrived within [`CALL_TIMEOUT`] of its start.
    pub(in crate::agent) async fn run(
        &mut self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (result, deadline) = self.pending.get_or_insert_with(|| {
            let (sender, result) = oneshot::channel();
            let thread = std::thread::Builder::new().name("health-check".into());
            if let Err(error) = thread.spawn(move || drop(sender.send(call()))) {
                warn!(%error, "a check of the node's devices cannot be started");
            }
            (result, Instant::now() + CALL_TIMEOUT)
        });
        let result = tokio::time::timeout_at(*deadline, result).await.ok()?;
        self.pending = None;
        result.ok()
    }
}
