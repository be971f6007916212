//! Namespaces, roles, accounts and the reviews of permissions.

pub(crate) mod cluster_role;
pub(crate) mod cluster_role_binding;
pub(crate) mod isolation_policy;
pub(crate) mod namespace;
pub(crate) mod profile;
pub(crate) mod reviews;
pub(crate) mod role;
pub(crate) mod role_binding;
pub(crate) mod service_account;
pub(crate) mod unix_account;
