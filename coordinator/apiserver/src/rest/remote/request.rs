//! The input of the exec, attach and port forwarding handlers.

use muster_apimachinery::Query;

use crate::access::Caller;
use crate::rest::route::Target;

/// An authorized request to connect to a pod.
pub(super) struct ConnectRequest {
    pub(super) caller: Caller,
    pub(super) target: Target,
    pub(super) query: Query,
}
