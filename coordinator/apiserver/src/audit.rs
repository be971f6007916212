//! The audit log: one line for every change, exec and refusal through any API.
//!
//! Each listener runs a request inside an [`Entry`]. The code that learns who the caller is, or
//! which objects the request concerns, adds that with the functions of this module, which do
//! nothing outside of a request. The entry is written when the request ends, even if the client has
//! gone away. Bodies, queries and error messages are never recorded, because they can contain
//! secrets.

mod entry;
mod file;
mod line;
mod methods;

pub use entry::{
    ANONYMOUS_USER, Entry, caller, conclude_grpc, conclude_http, denied, detail, dry_run, object,
    refused, signed_in,
};
pub(crate) use entry::{
    applied, attempted, forwarded, impersonated, is_change, namespace, origin, set_change,
};
pub use file::AuditLog;
pub(crate) use line::Effect;
