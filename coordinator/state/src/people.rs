//! People and their credentials.
//!
//! Jobs and the ledger name their owner as text. A removed person keeps that text, and a later
//! namesake gets another one, such as `ada~2`, so a removal rewrites no history (ADR 54).

pub(crate) mod commands;
pub(crate) mod credentials;
mod directory;
mod removal;
mod stand_in;

use std::collections::BTreeSet;

use muster_model::{
    CredentialKind, Millis, PersonId, PersonName, ProviderIdentity, Timestamp, TokenId, UserName,
};
use serde::{Deserialize, Serialize};

pub use commands::{PersonChange, PersonCommand};
pub use credentials::{Basis, IssueCredential, ProviderClaims};
pub(crate) use directory::PeopleIndexes;
pub use directory::{People, is_access_object};
pub use removal::Mention;
pub use stand_in::{charged_user, is_stand_in, stand_in_for};

/// Somebody who can sign in, or once could.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    pub name: PersonName,
    /// The name under which the person owns jobs and has usage. No other person ever has it.
    pub owner: UserName,
    pub created: Timestamp,
    /// The groups that admins have set.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<String>,
    /// The groups that the provider named at the latest sign-in.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub provider_groups: BTreeSet<String>,
    /// The time of that sign-in, if it was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed_in: Option<Timestamp>,
    pub link: ProviderLink,
    /// When the person was removed. The record stays, so that they cannot sign in again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed: Option<Timestamp>,
}

/// Which account at a single sign-on provider is a person's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProviderLink {
    /// None yet. Only an account with the person's name as its verified address can become it.
    Unlinked,
    /// An admin has allowed the next account that signs in with the person's name to become it.
    Awaited,
    Linked(ProviderIdentity),
}

impl Person {
    /// Returns the groups from both sources, sorted and without duplicates.
    pub fn all_groups(&self) -> impl Iterator<Item = &String> {
        self.groups.union(&self.provider_groups)
    }

    /// Returns when the provider's groups expire if they count for `ttl`, or `None` without any. A
    /// sign-in of unknown time counts as the earliest that is possible.
    pub fn provider_groups_expire(&self, ttl: Millis) -> Option<Timestamp> {
        (!self.provider_groups.is_empty()).then(|| self.signed_in.unwrap_or(self.created).plus(ttl))
    }

    /// Returns the person's account at the provider.
    pub fn identity(&self) -> Option<&ProviderIdentity> {
        match &self.link {
            ProviderLink::Linked(identity) => Some(identity),
            ProviderLink::Unlinked | ProviderLink::Awaited => None,
        }
    }
}

/// Makes a token the credential of a person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub person: PersonId,
    pub kind: CredentialKind,
    /// The credential with which this one was made, and with which it ends. An API token outlasts a
    /// parent that its holder [retires](PersonCommand::Retire).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<TokenId>,
    /// Tells the credential from the person's others.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
}
