//! Who may do what.
//!
//! Each request has a caller: by the certificate of its connection, or by the token it shows. [`Guard`] finds out which,
//! refuses callers that a service is not for, and hands the [`Caller`] on; handlers ask it for what depends on a namespace.

mod activity;
mod auth;
mod caller;
mod guard;
mod layer;
mod own_programs;
mod rbac;
mod stream_caller;
mod wish;

pub use activity::Activity;
pub use auth::{AuthSnapshot, Authorities};
pub use caller::{Caller, caller};
pub use guard::{Guard, OPERATOR};
pub use layer::AccessLayer;
pub use own_programs::{UntrustedOrigin, check_headers, check_host, check_program, own_socket};
use rbac::GROUP as RBAC_GROUP;
pub(crate) use rbac::{AccountToken, account_user, groups_of};
pub use stream_caller::StreamCaller;
pub use wish::Wish;
