//! L2: the Kubernetes-style API, and access control.
//!
//! `rest` is the API itself. The other modules are shared with the gRPC API, the Kubeflow Pipelines
//! API and the web page: authentication and authorization, rendering objects from the state, and
//! the single write path.

mod access;
pub mod audit;
mod buckets;
mod grpc_status;
mod nesting;
mod node_changes;
mod objects;
mod pending;
pub mod queues;
mod random;
mod rest;
pub mod subject;
mod write;

pub use access::{
    AccessLayer, AccessRequest, Activity, AuthCache, AuthSnapshot, Caller, CredentialRequest,
    DEFAULT_TOKEN_TTL, Ended, Guard, IssuedCredential, NOTEBOOK_USER_HEADER, OPERATOR_USER,
    RevocableBody, RevocationPoint, SignedIn, StreamCaller, UntrustedOrigin, caller, check_headers,
    check_host, check_program, end_credential, invitation_basis, is_own_connection,
    issue_credential, notebook_peer, notebook_user, own_socket, provider_basis, provider_status,
    require_entry, require_own_account, sign_in_status,
};
pub use buckets::{BucketError, NamespaceBuckets};
pub use grpc_status::{stable_code, status_of, with_code};
pub use node_changes::{validate_labels, validate_taints};
pub use objects::disk_pressure::DISK_PRESSURE;
pub use objects::{
    IndexError, IndexNumbers, LeaderView, PodTemplates, array_summary, gang_phase, has_pods,
    job_event, job_object, job_ref, job_summary, jobs_behind_name, node_object, node_ref,
    object_event, object_key, objects_of, pod_name, pod_ranks, replica_pod, replica_summaries,
    stored_object, waiting_event,
};
pub use pending::{PendingReasons, Reader, has_only_amd_gpus, outlook_text, wait_text};
pub use random::name_suffix;
pub use rest::{
    CachedObject, Feed, ObjectChange, ObjectUpdate, ObjectWatch, ReceivedRequest, RestContext,
    authenticate, body, compression, forward, require, respond, response, serve,
    serve_forwarded_exec, user, with_middleware, write_error_status,
};
pub use write::{
    Change, Deletion, ExtensionError, MUSTER_MANAGER, Outcome, Patch, Propagation, Refusal,
    UnknownFields, Uploads, Write, WriteError, WriteOptions, WriteSummary, Writer, WrittenObject,
    object_at,
};
