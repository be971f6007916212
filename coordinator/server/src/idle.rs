//! Noticing that nobody needs this coordinator any more. Only an embedded one that a client started on its
//! own uses it.

use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::Activity;
use muster_driver::{Driver, DriverError};
use muster_sessions::Hub;

/// Waits until, for the given span, no request came, nobody watched and every job had ended.
pub(crate) async fn idle(span: Duration, driver: Driver, hub: Arc<Hub>, activity: Activity) {
    loop {
        let quiet_since = activity.last();
        tokio::time::sleep_until(quiet_since + span).await;
        let busy = driver
            .read_linearizable(|state| {
                let mut statuses = state.tables().statuses.iter();
                statuses.any(|(_, status)| !status.phase.is_final())
            })
            .await;
        match busy {
            Ok(false) if hub.watcher_count() == 0 => {
                if activity.last() == quiet_since {
                    return;
                }
            }
            Err(DriverError::Stopping) => return,
            _ => activity.touch(),
        }
    }
}
