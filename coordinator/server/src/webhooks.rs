//! Delivers notifications to their webhooks.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use muster_controllers::Answer;
use muster_driver::{Clock, Driver};
use muster_gateway::AdminClient;
use muster_model::notification::NotificationSpec;
use muster_model::{ObjectKey, Timestamp};
use muster_service::root_cause;
use muster_state::State;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::timeout;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Each webhook has its own limit, so that one that hangs does not delay the others.
const MAX_CALLS_PER_WEBHOOK: usize = 8;

#[derive(Debug)]
pub(crate) struct Webhooks {
    driver: Driver,
    client: AdminClient,
    /// The permits of each webhook that has calls.
    permits: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

impl Webhooks {
    pub(crate) fn new(driver: Driver) -> Self {
        Self { driver, client: AdminClient::default(), permits: Mutex::default() }
    }

    /// Makes one attempt to deliver a notification.
    pub(crate) async fn deliver(&self, notification: &ObjectKey, deadline: Timestamp) -> Answer {
        let withdrawn = || Answer::Unavailable("the notification is withdrawn".to_owned());
        let read = |state: &State| -> Option<NotificationSpec> {
            // The controller reports an unreadable notification, and asks for no delivery.
            state.tables().objects.get(notification)?.spec(notification).ok()
        };
        let Some(spec) = self.driver.read_applied(read) else { return withdrawn() };

        let permits = self.permits_of(&spec.webhook);
        let patience = Duration::from_millis(deadline.since(Clock.now()).0);
        let Ok(Ok(_permit)) = timeout(patience, permits.acquire()).await else {
            return Answer::Unavailable("it has too many earlier notifications".to_owned());
        };

        // An admin may have changed the webhook, or deleted the notification, in the meantime.
        let webhook = self.driver.read_applied(|state| {
            let notification = read(state)?;
            state.webhook(&notification.webhook, &notification.body.namespace)
        });
        let Some(webhook) = webhook else { return withdrawn() };
        let call = self.client.post_json(&webhook.url, json!(spec.body).to_string());
        let error = match timeout(CALL_TIMEOUT, call).await {
            Ok(Ok(status)) if status.is_success() => return Answer::Delivered,
            Ok(Ok(status)) => format!("it answered {status}"),
            Ok(Err(error)) => root_cause(error.as_ref()),
            Err(_) => format!("it did not answer within {} s", CALL_TIMEOUT.as_secs()),
        };
        Answer::Unavailable(error)
    }

    fn permits_of(&self, webhook: &str) -> Arc<Semaphore> {
        let mut all = self.permits.lock();
        all.retain(|_, permits| permits.strong_count() > 0);
        let existing = all.get(webhook).and_then(Weak::upgrade);
        let permits = existing.unwrap_or_else(|| Arc::new(Semaphore::new(MAX_CALLS_PER_WEBHOOK)));
        all.insert(webhook.to_owned(), Arc::downgrade(&permits));
        permits
    }
}
