//! The user as which the programs in a notebook call the APIs: an editor of its namespace.
//!
//! The role follows from the name, which no token or certificate can have. Only members claim it,
//! for connections that an agent has attributed to the notebook's replica.

use std::net::{Ipv4Addr, SocketAddr};

use muster_model::{AccessRole, Grant, Namespace};
use muster_trust::{Issuance, Peer, Subject};

const PREFIX: &str = "system:notebook:";
/// The metadata with which a member makes a gRPC call in the name of a notebook.
pub const NOTEBOOK_USER_HEADER: &str = "muster-notebook-user";

/// Returns the user name of a notebook.
pub fn notebook_user(namespace: &str, name: &str) -> String {
    format!("{PREFIX}{namespace}:{name}")
}

/// Returns the peer that stands for a notebook's connection, as if it had a certificate for `user`.
pub fn notebook_peer(user: &str) -> Peer {
    let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let subject = Some(Subject::User { name: user.to_owned() });
    Peer { address, at: address, subject, issued: Issuance::default(), is_tls: true }
}

/// Returns the role of a notebook's user, or `None` for any other user.
pub(super) fn grant_of(user: &str) -> Option<Grant> {
    let (namespace, _) = user.strip_prefix(PREFIX)?.split_once(':')?;
    Some(Grant { namespace: Some(Namespace::new(namespace).ok()?), role: AccessRole::Editor })
}
