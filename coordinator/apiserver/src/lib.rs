//! L2: resources over HTTP, who may do what with them, and what any API shows of the state.
//!
//! `rest` is the Kubernetes-style API. The rest is what it shares with the gRPC API and with agents' sessions, which the
//! daemon puts together with it: callers and their roles, and objects made from the state.

mod access;
mod grpc_status;
mod node_changes;
mod objects;
mod pending;
mod random;
mod rest;
mod write;

pub use access::{
    AccessLayer, Activity, AuthSnapshot, Authorities, BrowserGuard, Caller, Guard, OPERATOR,
    StreamCaller, Wish, caller,
};
pub use grpc_status::{leader_of, stable_code, status_of, with_code};
pub use node_changes::{checked_labels, checked_taints};
pub use objects::{
    LeaderView, event_object, gang_phase, has_pods, job_object, job_ref, job_summary, node_object,
    node_ref, object_event, objects_of, pod_name, replica_summaries, shown_pod, waiting_event,
};
pub use pending::{PendingReasons, wait_text};
pub use rest::{
    Feed, ObjectChange, ObjectNews, ObjectWatch, PeerInfo, RestContext, WebProxy, WebService,
    WebStreams, forwarded, forwarded_program, serve,
};
pub use write::{
    Change, Deletion, Done, MUSTER, Outcome, Patch, Propagation, Refusal, UnknownFields, Write,
    WriteError, WriteOptions, Writer, Written, object_at,
};
