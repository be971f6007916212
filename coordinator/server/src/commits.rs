//! Notifies the rest of the coordinator of commits.

use std::sync::Arc;

use muster_apiserver::AuthSnapshot;
use muster_driver::Subscriber;
use muster_sessions::Hub;
use muster_state::{Changes, Effect};
use tokio::sync::watch;

use crate::metrics::QueueMetrics;

/// Forwards the effects of commits to the hub, counts starts and preemptions, and signals
/// changes that affect authorization.
#[derive(Debug)]
pub(crate) struct CommitSubscriber {
    pub(crate) hub: Arc<Hub>,
    pub(crate) queues: QueueMetrics,
    /// Counts the changes of tokens, revocations and roles.
    pub(crate) auth_changes: watch::Sender<u64>,
}

impl Subscriber for CommitSubscriber {
    fn applied(&mut self, changes: Option<&Changes>) {
        if let Some(changes) = changes {
            self.queues.observe(changes);
        }
        if changes.is_none_or(AuthSnapshot::depends_on) {
            self.auth_changes.send_modify(|count| *count += 1);
        }
    }

    fn publish(&mut self, effects: &[Effect]) {
        self.hub.publish(effects);
    }
}
