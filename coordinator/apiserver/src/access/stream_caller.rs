//! Re-authenticates the caller for each message of a long-lived stream.

use std::sync::Arc;

use muster_trust::Peer;
use tonic::Status;

use super::caller::Caller;
use super::guard::Guard;
use crate::audit::Entry;

/// The streaming method in which each message is a separate request.
pub(super) const CHANGE_STREAM_PATH: &str = "/muster.v1.Muster/Change";

/// The credentials with which a stream was opened. They are checked for each message, because
/// permissions can be revoked and tokens can expire while the stream is open.
#[derive(Debug, Clone)]
pub struct StreamCaller {
    guard: Arc<Guard>,
    peer: Option<Peer>,
    bearer: Option<Arc<str>>,
}

impl StreamCaller {
    pub(super) fn new(guard: &Arc<Guard>, peer: Option<&Peer>, bearer: Option<&str>) -> Self {
        Self { guard: Arc::clone(guard), peer: peer.cloned(), bearer: bearer.map(Into::into) }
    }

    /// Starts the audit record of a message that stands for a call of `method`, and authenticates
    /// its caller.
    pub fn admit(&self, method: &str) -> (Entry, Result<Caller, Status>) {
        let source = self.peer.as_ref().map(|peer| peer.address.ip());
        Entry::grpc(self.guard.audit_log(), method, source).extend(|| {
            self.guard.admit(self.peer.as_ref(), self.bearer.as_deref(), CHANGE_STREAM_PATH)
        })
    }
}
