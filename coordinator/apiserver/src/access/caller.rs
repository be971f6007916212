//! The identity of a request's sender.

use std::fmt;
use std::sync::Arc;

use muster_model::{
    AccessRole, ErrorCode, Grant, Namespace, OPERATOR_USER, PersonId, Timestamp, TokenId, UserName,
};
use muster_state::{Job, State};
use tonic::{Code, Request, Status};

use super::notebook_user::NotebookCaller;
use super::rbac::{Action, GrantedRule};
use super::rights::{Reliance, Right};
use crate::audit;
use crate::grpc_status::with_code;

/// Precedes the id of a credential in the name under which a caller is forwarded to the leader.
pub(super) const FORWARDED_CREDENTIAL_PREFIX: &str = "system:credential:";

/// The person behind a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedIn {
    pub id: PersonId,
    /// See [`muster_state::Person::owner`].
    pub owner: UserName,
    pub groups: Vec<String>,
    /// When the provider's groups stop counting, or stopped. `None` without any, or a limit.
    pub groups_expire: Option<Timestamp>,
    /// The token that was presented, or for which the presented certificate was issued. `None` if
    /// somebody else acts for the person.
    pub credential: Option<TokenId>,
}

/// The authenticated sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// The owner of this member's data directory.
    Owner,
    /// Another member of the coordinator.
    Member(u64),
    /// The agent of a node.
    Agent {
        /// The name of the node.
        node: String,
        /// The id of the agent.
        agent: String,
    },
    /// A user or a service account.
    User {
        name: String,
        /// The groups named by an admin who impersonates this user. They replace the person's.
        groups: Arc<[String]>,
        /// The user's roles.
        grants: Arc<[Grant]>,
        /// Additional RBAC rules, which apply over HTTP only.
        rules: Arc<[GrantedRule]>,
        /// `None` for a service account.
        person: Option<Arc<SignedIn>>,
        /// Set for the programs in a notebook, which are no person themselves.
        notebook: Option<Arc<NotebookCaller>>,
        reliance: Reliance,
    },
    /// A machine that presents a join token.
    Joiner {
        token: TokenId,
        /// The hash of the secret that it presented.
        hash: [u8; 32],
    },
}

/// Returns the caller that the access layer attached to a request.
///
/// # Errors
/// When the access layer is missing.
pub fn caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>().cloned();
    caller.ok_or_else(|| Status::internal("the access layer did not identify the caller"))
}

/// Requires that the caller may use the Unix account of a job, as running a program in it or
/// copying its files does.
///
/// # Errors
/// When the job runs as the account of another user, and the caller is not an admin of the cluster.
pub fn require_own_account(caller: &Caller, job: &Job) -> Result<(), Status> {
    let is_foreign =
        job.runs_as_owner && (caller.is_shared_notebook() || job.owner != caller.user_name());
    if !is_foreign || caller.has_role(AccessRole::Admin, None) {
        return Ok(());
    }
    Err(forbidden(format!(
        "{caller} cannot run programs in {} or copy its files: it runs as the Unix account of {}, \
         which only that user and admins of the cluster may use",
        job.key,
        job.user(),
    )))
}

/// Requires that the caller may run programs in a job.
///
/// # Errors
/// As for [`require_own_account`], and when the program would run on a node that takes only the
/// jobs of the cluster's owner, and the caller is somebody else.
pub fn require_entry(caller: &Caller, state: &State, job: &Job) -> Result<(), Status> {
    require_own_account(caller, job)?;
    if !state.runs_as_cluster_owner(job.id)
        || caller.user_name().is_some_and(|user| state.is_cluster_owner(&user))
        || caller.has_role(AccessRole::Admin, None)
    {
        return Ok(());
    }
    Err(forbidden(format!(
        "{caller} cannot run programs in {}: its node does not isolate users, and is only for the \
         cluster's owner, who can share it with --allow-other-users",
        job.key,
    )))
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Owner => f.write_str("owner"),
            Self::Member(id) => write!(f, "member {id}"),
            Self::Agent { node, .. } => write!(f, "the agent of node {node}"),
            Self::User { name, .. } => write!(f, "user {name:?}"),
            Self::Joiner { token, .. } => write!(f, "the bearer of token {token}"),
        }
    }
}

/// Builds a `PermissionDenied` status for an authenticated caller.
pub(super) fn forbidden(message: String) -> Status {
    with_code(Code::PermissionDenied, ErrorCode::PERMISSION_DENIED, message)
}

impl Caller {
    /// Whether the caller may read the files of a namespace as the Unix account `uid`.
    pub fn may_use_account(&self, state: &State, namespace: &Namespace, uid: u32) -> bool {
        let user = if self.is_shared_notebook() { None } else { self.user_name() };
        state.is_account_of(uid, namespace, user.as_ref())
    }

    fn is_shared_notebook(&self) -> bool {
        self.notebook().is_some_and(|notebook| !notebook.is_personal)
    }

    /// Returns the name under which the caller owns jobs, or `None` if it is not a user.
    pub fn user_name(&self) -> Option<UserName> {
        if let Some(owner) = self.notebook().and_then(|notebook| notebook.acts_for.as_ref()) {
            return Some(owner.clone());
        }
        match self {
            Self::Owner => Some(UserName(OPERATOR_USER.into())),
            Self::User { person: Some(person), .. } => Some(person.owner.clone()),
            Self::User { name, .. } => Some(UserName(name.clone())),
            Self::Member(_) | Self::Agent { .. } | Self::Joiner { .. } => None,
        }
    }

    /// Returns the person who the caller is.
    pub fn person(&self) -> Option<&SignedIn> {
        match self {
            Self::User { person, .. } => person.as_deref(),
            _ => None,
        }
    }

    /// Returns the notebook from which the caller's programs call.
    pub(crate) fn notebook(&self) -> Option<&NotebookCaller> {
        match self {
            Self::User { notebook, .. } => notebook.as_deref(),
            _ => None,
        }
    }

    /// Returns the credential that a person has presented.
    pub fn credential(&self) -> Option<&TokenId> {
        self.person()?.credential.as_ref()
    }

    /// Returns the name from which [`super::Guard::forwarded_caller`] builds this caller again, or
    /// `None` if it is not a user. A person's own name would not do, because their tokens can have
    /// different roles.
    pub fn forwarded_name(&self) -> Option<String> {
        if let Some(credential) = self.credential() {
            return Some(format!("{FORWARDED_CREDENTIAL_PREFIX}{credential}"));
        }
        match self {
            Self::Owner => Some(String::new()),
            Self::User { notebook: Some(notebook), .. } => Some(notebook.forwarded_name.clone()),
            Self::User { name, .. } => Some(name.clone()),
            Self::Member(_) | Self::Agent { .. } | Self::Joiner { .. } => None,
        }
    }

    /// Returns the impersonated groups, or else those of the person.
    pub fn groups(&self) -> &[String] {
        match self.person() {
            Some(person) if self.impersonated_groups().is_empty() => &person.groups,
            _ => self.impersonated_groups(),
        }
    }

    /// Returns whether the caller has a role in a namespace, or cluster-wide if `namespace` is
    /// `None`.
    pub fn has_role(&self, role: AccessRole, namespace: Option<&Namespace>) -> bool {
        self.uses(Right::Role(Grant { namespace: namespace.cloned(), role }))
    }

    /// Returns whether the caller has a role in at least one namespace.
    pub fn has_any_role(&self) -> bool {
        self.uses(Right::AnyRole)
    }

    /// Requires a role in a namespace, or cluster-wide if `namespace` is `None`. `operation`
    /// follows "cannot" in the error message.
    ///
    /// # Errors
    /// A `PermissionDenied` status that names the missing role.
    pub fn require(
        &self,
        role: AccessRole,
        namespace: Option<&Namespace>,
        operation: &str,
    ) -> Result<(), Status> {
        if self.has_role(role, namespace) {
            return Ok(());
        }
        audit::namespace(namespace.map_or("", Namespace::as_str));
        let Self::User { grants, .. } = self else {
            return Err(forbidden(format!("{self} cannot {operation}: only users can do that")));
        };
        let held = Grant::role_in(grants, namespace);
        let scope = match namespace {
            Some(namespace) => format!("in namespace {namespace}"),
            None => "in the whole cluster".into(),
        };
        let held = held.map_or("none".into(), |held| held.to_string());
        if let Some(hint) = self.refusal_hint(namespace) {
            return Err(forbidden(format!("{self} cannot {operation} {scope}; {hint}")));
        }
        Err(forbidden(format!(
            "{self} cannot {operation} {scope}: that needs the role {role} there, and the one held \
             is {held}; an admin of the cluster grants roles with `muster team add` or `muster role \
             add`"
        )))
    }

    /// Returns whether the caller has a role in a namespace, which need not exist any more.
    pub fn views(&self, namespace: &str) -> bool {
        self.has_role(AccessRole::Viewer, Namespace::new(namespace).ok().as_ref())
    }

    /// Returns the groups named during impersonation.
    pub(crate) fn impersonated_groups(&self) -> &[String] {
        match self {
            Self::User { groups, .. } => groups,
            _ => &[],
        }
    }

    /// Returns whether one of the caller's RBAC rules allows `action`.
    pub(crate) fn is_allowed(&self, action: Action<'_>) -> bool {
        matches!(self, Self::User { rules, .. } if !rules.is_empty()) && self.uses(action.into())
    }

    /// Returns the id and secret hash of the join token that the caller presented.
    ///
    /// # Errors
    /// When the caller did not present a join token.
    pub fn require_joiner(&self) -> Result<(TokenId, [u8; 32]), Status> {
        match self {
            Self::Joiner { token, hash } => Ok((token.clone(), *hash)),
            _ => Err(forbidden(format!("{self} cannot join: that needs a join token"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_says_what_is_missing() {
        let team = Namespace::new("team").unwrap();
        let grants = [Grant { namespace: Some(team.clone()), role: AccessRole::Viewer }];
        let ada = Caller::User {
            name: "ada".into(),
            groups: [].into(),
            grants: grants.into(),
            rules: [].into(),
            person: None,
            notebook: None,
            reliance: Reliance::default(),
        };
        assert!(ada.require(AccessRole::Viewer, Some(&team), "list jobs").is_ok());
        let refused = ada.require(AccessRole::Editor, Some(&team), "delete jobs").unwrap_err();
        let message = refused.message();
        assert!(
            message.starts_with(
                "user \"ada\" cannot delete jobs in namespace team: that needs the role editor \
                 there, and the one held is viewer"
            ),
            "{message}"
        );
        assert!(ada.require(AccessRole::Viewer, None, "list nodes").is_err());
        let agent = Caller::Agent { node: "n".into(), agent: "a".into() };
        assert!(agent.require(AccessRole::Viewer, Some(&team), "list jobs").is_err());
        assert!(Caller::Owner.require(AccessRole::Admin, None, "drain nodes").is_ok());
    }
}
