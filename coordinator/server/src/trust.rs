//! The cluster's certificate authority on a member: the member's own identity, and certificates
//! for others.

mod api;
mod expired;
mod local;
mod memberships;
mod people;
mod tokens;

pub(crate) use api::TrustApi;
pub use local::Error;
pub(crate) use local::Trust;
pub(crate) use people::PeopleApi;
