//! L2: the Kubernetes-style API, and access control.
//!
//! `rest` is the API itself. The other modules are shared with the gRPC API, the API of Kubeflow Pipelines and the web page:
//! callers and their roles, objects rendered from the state, and the one way in which objects are written.

mod access;
mod grpc_status;
mod node_changes;
mod objects;
mod pending;
mod random;
mod rest;
mod write;

pub use access::{
    AccessLayer, Activity, AuthSnapshot, Authorities, Caller, Guard, OPERATOR, StreamCaller,
    UntrustedOrigin, Wish, caller, check_headers, check_host, check_program, own_socket,
};
pub use grpc_status::{leader_of, stable_code, status_of, with_code};
pub use node_changes::{checked_labels, checked_taints};
pub use objects::{
    LeaderView, event_object, gang_phase, has_pods, job_object, job_ref, job_summary, node_object,
    node_ref, object_event, object_key, objects_of, pod_name, replica_summaries, shown_pod,
    waiting_event,
};
pub use pending::{PendingReasons, wait_text};
pub use random::name_suffix;
pub use rest::{
    Feed, ObjectChange, ObjectNews, ObjectWatch, Received, RestContext, answer, authenticate, body,
    forward, forwarded_program, refused, require, respond, serve, user, with_middleware,
};
pub use write::{
    Change, Deletion, Done, MUSTER, Outcome, Patch, Propagation, Refusal, UnknownFields, Write,
    WriteError, WriteOptions, Writer, Written, object_at,
};
