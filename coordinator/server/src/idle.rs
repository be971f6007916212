//! Idle detection, which stops an embedded coordinator that a client has started automatically.

use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::Activity;
use muster_driver::{Driver, DriverError};
use muster_sessions::Hub;

/// Waits until there have been no requests, no watchers, no unfinished jobs and no services for
/// `span`.
pub(crate) async fn wait_until_idle(
    span: Duration,
    driver: Driver,
    hub: Arc<Hub>,
    activity: Activity,
) {
    loop {
        let quiet_since = activity.last();
        tokio::time::sleep_until(quiet_since + span).await;
        let busy = driver
            .read_linearizable(|state| {
                let mut statuses = state.tables().statuses.iter();
                statuses.any(|(_, status)| !status.phase.is_final())
                    // A service without replicas starts one for its next request.
                    || state.objects_of(muster_kinds::serving::SERVICES).next().is_some()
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
