//! Access control: tokens and roles.

use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::names::Namespace;

/// A token's id: `join-<id>` or `user-<name>`. It is not secret.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct TokenId(pub String);

impl TokenId {
    /// Returns the id of the user token that carries this name.
    pub fn of_user_token(name: &str) -> Self {
        Self(format!("user-{name}"))
    }

    /// Returns the name that a user token carries, or `None` for a join token.
    pub fn user_token_name(&self) -> Option<&str> {
        self.0.strip_prefix("user-")
    }
}

/// A role. Each one includes those before it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display("{}", self.name())]
pub enum AccessRole {
    /// Read everything but Secrets.
    Viewer,
    /// Submit, change and delete jobs.
    Editor,
    /// Everything; with a role for the whole cluster also nodes, members and tokens.
    Admin,
}

impl AccessRole {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Editor => "editor",
            Self::Admin => "admin",
        }
    }

    /// The role with this name.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Viewer, Self::Editor, Self::Admin].into_iter().find(|role| role.name() == name)
    }
}

/// A role in a namespace or in the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// The namespace; `None` is the whole cluster.
    pub namespace: Option<Namespace>,
    pub role: AccessRole,
}

impl Grant {
    /// Admin of the whole cluster.
    pub fn everything() -> Self {
        Self { namespace: None, role: AccessRole::Admin }
    }

    /// The highest role that the grants give in a namespace, or, without one, in the whole cluster.
    pub fn role_in(grants: &[Self], namespace: Option<&Namespace>) -> Option<AccessRole> {
        let holds =
            |grant: &&Self| grant.namespace.is_none() || grant.namespace.as_ref() == namespace;
        grants.iter().filter(holds).map(|grant| grant.role).max()
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{} in {namespace}", self.role),
            None => write!(f, "{} everywhere", self.role),
        }
    }
}

/// The role of a machine that joins.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
pub enum JoinRole {
    /// An agent.
    #[display("agent")]
    Agent,
    /// A member of the coordinator. It receives the key of the cluster's authority.
    #[display("member")]
    Member,
}

/// Why a token is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TokenFault {
    /// It does not exist, or its secret is wrong.
    Unknown,
    /// It has expired.
    Expired,
    /// It was used as often as allowed.
    Used,
    /// It is for another role.
    OtherRole,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_strongest_role_that_holds_somewhere_counts() {
        let team = Namespace::new("team").unwrap();
        let other = Namespace::new("other").unwrap();
        let grants = [
            Grant { namespace: None, role: AccessRole::Viewer },
            Grant { namespace: Some(team.clone()), role: AccessRole::Editor },
        ];
        assert_eq!(Grant::role_in(&grants, Some(&team)), Some(AccessRole::Editor));
        assert_eq!(Grant::role_in(&grants, Some(&other)), Some(AccessRole::Viewer));
        assert_eq!(Grant::role_in(&grants, None), Some(AccessRole::Viewer));
        assert_eq!(Grant::role_in(&grants[1..], None), None);
        assert!(AccessRole::Admin > AccessRole::Editor && AccessRole::Editor > AccessRole::Viewer);
    }
}
