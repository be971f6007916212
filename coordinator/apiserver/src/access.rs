//! Authentication and authorization.
//!
//! Every request has a caller, identified by the client certificate of its connection or by its
//! bearer token. [`Guard`] identifies the caller, rejects callers that may not use the service, and
//! attaches the [`Caller`] to the request. Handlers check the permissions that depend on a
//! namespace.

mod activity;
mod auth;
mod caller;
mod credentials;
mod guard;
mod layer;
mod local_client;
mod membership;
mod notebook_user;
mod own_namespaces;
mod provider;
mod rbac;
mod request;
mod revocable;
mod rights;
mod stream_caller;

pub use activity::Activity;
pub use auth::{AuthCache, AuthSnapshot, RevocationPoint};
pub use caller::{Caller, SignedIn, caller, require_entry, require_own_account};
pub use credentials::{
    CredentialRequest, DEFAULT_TOKEN_TTL, IssuedCredential, end_credential, invitation_basis,
    issue_credential,
};
pub use guard::Guard;
pub use layer::AccessLayer;
pub use local_client::{
    UntrustedOrigin, check_headers, check_host, check_program, is_own_connection, own_socket,
};
pub use muster_model::OPERATOR_USER;
pub(crate) use notebook_user::is_notebook_user;
pub use notebook_user::{NOTEBOOK_USER_HEADER, notebook_peer, notebook_user};
pub use provider::{provider_basis, provider_status, sign_in_status};
pub(crate) use rbac::{AccountToken, account_user, groups_of};
pub use request::AccessRequest;
pub(crate) use revocable::until_ended;
pub use revocable::{Ended, RevocableBody};
pub use stream_caller::StreamCaller;
