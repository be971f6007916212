//! The user as which the programs in a notebook call the APIs.
//!
//! A notebook is an editor of its namespace for as long as its owner is, and what it submits
//! belongs to its owner. No token or certificate can have its name. Only members claim it, for
//! connections that an agent has attributed to the notebook's replica.
//!
//! The steps of a pipeline run that ask for access to the APIs follow the same rules.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use muster_kinds::notebooks::NOTEBOOKS;
use muster_kinds::pipelines::RUNS;
use muster_model::{
    AccessRole, Grant, ISOLATION_LABEL, JobId, Namespace, OPERATOR_USER, ObjectKey, Rank,
    ReplicaId, UserName,
};
use muster_state::{Job, Node, Owned, State, charged_user, is_stand_in, stand_in_for};
use muster_trust::{Issuance, Peer, Subject};
use tonic::Status;

use super::caller::{Caller, SignedIn, forbidden};
use super::guard::Guard;
use super::rights::Reliance;
use crate::audit;

/// The metadata with which a member makes a gRPC call in the name of a notebook.
pub const NOTEBOOK_USER_HEADER: &str = "muster-notebook-user";
/// How many notebooks that own each other are followed to a person.
const MAX_OWNER_DEPTH: usize = 8;

/// The notebook behind a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotebookCaller {
    /// `NAMESPACE/NAME`, or `NAMESPACE/pipelinerun/NAME` for a step.
    pub(crate) notebook: String,
    /// The result of [`notebook_user`].
    pub(super) forwarded_name: String,
    /// Who owns what the notebook submits: its owner, or the owner's stand-in. With `None`, the
    /// notebook itself does.
    pub(crate) acts_for: Option<UserName>,
    /// Whether only its owner and the cluster's admins can run programs in it.
    pub(super) is_personal: bool,
    /// The person whose roles limit the notebook's.
    pub(super) person: Option<Arc<SignedIn>>,
    /// Whether it may read nodes, as its owner may. `muster run` takes its defaults from them.
    pub(super) reads_nodes: bool,
}

/// The kinds of objects whose pods call without a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallerKind {
    Notebook,
    PipelineRun,
}

impl CallerKind {
    const ALL: [Self; 2] = [Self::Notebook, Self::PipelineRun];

    fn prefix(self) -> &'static str {
        match self {
            Self::Notebook => "system:notebook:",
            Self::PipelineRun => "system:pipeline-run:",
        }
    }

    fn resource(self) -> &'static str {
        match self {
            Self::Notebook => NOTEBOOKS,
            Self::PipelineRun => RUNS,
        }
    }
}

/// A parsed name: `system:notebook:NAMESPACE:NAME[:JOB]`.
struct NotebookName {
    kind: CallerKind,
    namespace: Namespace,
    name: String,
    /// The job of the calling replica. Role bindings leave it out.
    job: Option<JobId>,
}

impl NotebookName {
    fn parse(user: &str) -> Option<Self> {
        let kind = CallerKind::ALL.into_iter().find(|kind| user.starts_with(kind.prefix()))?;
        let mut parts = user.strip_prefix(kind.prefix())?.splitn(3, ':');
        let namespace = Namespace::new(parts.next()?).ok()?;
        let name = parts.next()?.to_owned();
        let job = parts.next().map(str::parse).transpose().ok()?.map(JobId);
        Some(Self { kind, namespace, name, job })
    }

    fn key(&self) -> ObjectKey {
        let namespace = self.namespace.to_string();
        ObjectKey { resource: self.kind.resource().into(), namespace, name: self.name.clone() }
    }
}

/// Returns the name under which a job calls, if it is the replica of a notebook or a step of a run.
/// It includes the job, because the notebook may get another owner while programs of the previous
/// one still run.
pub fn notebook_user(state: &State, job: JobId) -> Option<String> {
    let namespace = state.job(job)?.key.namespace.as_str();
    let owners = state.owners_of(&Owned::Job(job));
    let owners = owners.iter().filter_map(|uid| state.object_by_uid(uid));
    for owner in owners.filter(|owner| owner.namespace == namespace) {
        let kind = match owner.resource.as_str() {
            NOTEBOOKS => CallerKind::Notebook,
            RUNS => CallerKind::PipelineRun,
            _ => continue,
        };
        return Some(format!("{}{namespace}:{}:{}", kind.prefix(), owner.name, job.0));
    }
    None
}

/// Returns the peer that stands for a notebook's connection, as if it had a certificate for `user`.
pub fn notebook_peer(user: &str) -> Peer {
    let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let subject = Some(Subject::User { name: user.to_owned() });
    Peer { address, at: address, subject, issued: Issuance::default(), is_tls: true }
}

pub(crate) fn is_notebook_user(user: &str) -> bool {
    NotebookName::parse(user).is_some()
}

impl Guard {
    /// Identifies a notebook's connection, or returns `None` if `user` is not a notebook.
    pub(super) fn admit_notebook(&self, user: &str) -> Option<Result<Caller, Status>> {
        let caller = self.notebook_caller(user)?;
        if caller.has_any_role() {
            return Some(Ok(caller));
        }
        audit::caller(&caller);
        Some(Err(forbidden(format!(
            "{caller} has no rights, because its owner was removed or has left the team; create \
             a notebook of your own, or change this one to take it over"
        ))))
    }

    /// Returns a notebook with its current permissions, or `None` if `user` is not a notebook.
    pub(super) fn notebook_caller(&self, user: &str) -> Option<Caller> {
        let parsed = NotebookName::parse(user)?;
        let state = self.auth_cache.state();
        let job = parsed.job.and_then(|id| state.job(id));
        let owner = match job {
            Some(job) => self.bounding_caller(&state, job.owner.as_ref()),
            None if parsed.job.is_some() => None,
            None => self.owner_of_notebook(&state, &parsed),
        };

        let name = format!("{}{}:{}", parsed.kind.prefix(), parsed.namespace, parsed.name);
        let auth = self.auth_cache.snapshot();
        let mut grants = auth.rbac.grants(&name, &[]);
        grants.push(Grant { namespace: Some(parsed.namespace.clone()), role: AccessRole::Editor });
        let grants = grants.iter().filter_map(|grant| limited(grant, owner.as_ref()?)).collect();
        let is_editor =
            |owner: &Caller| owner.has_role(AccessRole::Editor, Some(&parsed.namespace));
        let mut rules = auth.rbac.rules(&name, &[]);
        if !owner.as_ref().is_some_and(is_editor) {
            rules.clear();
        }

        let is_personal = job.is_some_and(|job| is_personal(&state, job));
        let is_unshared = is_personal || !has_users(&state);
        let views_cluster = |owner: &Caller| owner.has_role(AccessRole::Viewer, None);
        let notebook = NotebookCaller {
            notebook: match parsed.kind {
                CallerKind::Notebook => format!("{}/{}", parsed.namespace, parsed.name),
                CallerKind::PipelineRun => {
                    format!("{}/pipelinerun/{}", parsed.namespace, parsed.name)
                }
            },
            forwarded_name: user.to_owned(),
            acts_for: job.and_then(|job| acting_owner(&state, job)),
            is_personal,
            reads_nodes: is_unshared && owner.as_ref().is_some_and(views_cluster),
            person: owner.as_ref().and_then(Caller::person).cloned().map(Arc::new),
        };
        Some(Caller::User {
            name,
            groups: [].into(),
            grants,
            rules: rules.into(),
            person: None,
            notebook: Some(Arc::new(notebook)),
            reliance: Reliance::default(),
        })
    }

    fn owner_of_notebook(&self, state: &State, notebook: &NotebookName) -> Option<Caller> {
        let object = state.tables().objects.get(&notebook.key())?;
        self.bounding_caller(state, object.owner.as_ref())
    }

    /// Returns the caller whose roles limit those of a notebook with this owner, or `None` if the
    /// owner is gone.
    fn bounding_caller(&self, state: &State, owner: Option<&UserName>) -> Option<Caller> {
        match responsible_user(state, owner)? {
            Responsible::User(user) => self.owner_caller(&user).ok(),
            Responsible::Unrecorded => Some(Caller::Owner),
        }
    }
}

/// Who answers for a notebook.
enum Responsible {
    User(UserName),
    /// The job or the notebook has no recorded owner.
    Unrecorded,
}

/// Follows stand-ins and notebooks to the user behind an owner. Returns `None` if one of those
/// notebooks is gone.
fn responsible_user<'s>(state: &'s State, mut owner: Option<&'s UserName>) -> Option<Responsible> {
    for _ in 0..MAX_OWNER_DEPTH {
        let Some(user) = owner else { return Some(Responsible::Unrecorded) };
        let Some(parent) = NotebookName::parse(&user.0) else {
            return Some(Responsible::User(charged_user(user)));
        };
        owner = state.tables().objects.get(&parent.key())?.owner.as_ref();
    }
    None
}

/// Lowers a role to the one that the owner has there.
fn limited(grant: &Grant, owner: &Caller) -> Option<Grant> {
    let roles = [AccessRole::Admin, AccessRole::Editor, AccessRole::Viewer];
    let is_held = |role: &AccessRole| owner.has_role(*role, grant.namespace.as_ref());
    let role = roles.into_iter().filter(|role| *role <= grant.role).find(is_held)?;
    Some(Grant { namespace: grant.namespace.clone(), role })
}

fn isolates_users(node: &Node) -> bool {
    node.label(ISOLATION_LABEL).is_some()
}

/// Whether all replicas of a job run as its owner's own account.
fn is_personal(state: &State, job: &Job) -> bool {
    let is_isolated = |rank: Rank| {
        let replica = state.replica(ReplicaId { job: job.id, rank });
        replica.and_then(|replica| state.node(replica.node)).is_some_and(isolates_users)
    };
    job.runs_as_owner && job.gang.ranks().all(|(rank, ..)| is_isolated(rank))
}

/// Returns the owner of what a notebook's replica submits.
fn acting_owner(state: &State, job: &Job) -> Option<UserName> {
    let owner = job.owner.as_ref()?;
    let is_user = !is_notebook_user(&owner.0) && !is_stand_in(owner);
    if is_user && (is_personal(state, job) || !is_privileged(state, owner)) {
        return Some(owner.clone());
    }

    let Responsible::User(user) = responsible_user(state, Some(owner))? else { return None };
    Some(stand_in_for(&user))
}

/// Whether a user has what teammates must not get through a notebook that they can open: a Unix
/// account, or the operator's access to private addresses.
fn is_privileged(state: &State, owner: &UserName) -> bool {
    let tables = state.tables();
    let has_account =
        state.has_account(owner) && tables.nodes.iter().any(|(_, node)| isolates_users(node));
    has_account || (owner.0 == OPERATOR_USER && has_users(state))
}

/// Whether anybody but the operator can use the cluster.
fn has_users(state: &State) -> bool {
    let tables = state.tables();
    tables.people.iter().next().is_some()
        || tables.tokens.iter().any(|(_, token)| token.kind().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_with_and_without_its_job() {
        let parsed = NotebookName::parse("system:notebook:vision:lab").unwrap();
        assert_eq!(parsed.job, None);
        let with_job = NotebookName::parse("system:notebook:vision:lab:7").unwrap();
        assert_eq!((with_job.key(), with_job.job), (parsed.key(), Some(JobId(7))));
        let step = NotebookName::parse("system:pipeline-run:vision:lab:7").unwrap();
        assert_eq!(step.key().resource, RUNS);

        for other in ["ada", "system:notebook:vision", "system:notebook:vision:lab:x"] {
            assert!(!is_notebook_user(other), "{other}");
        }
    }

    #[test]
    fn a_role_is_limited_to_that_of_the_owner() {
        let grant = |namespace, role| Grant { namespace: Namespace::new(namespace).ok(), role };
        let editor = grant("vision", AccessRole::Editor);
        let role_with = |held: Grant| {
            let owner = Caller::User {
                name: "ada".into(),
                groups: [].into(),
                grants: [held].into(),
                rules: [].into(),
                person: None,
                notebook: None,
                reliance: Reliance::default(),
            };
            limited(&editor, &owner).map(|grant| grant.role)
        };

        assert_eq!(role_with(grant("vision", AccessRole::Admin)), Some(AccessRole::Editor));
        assert_eq!(role_with(grant("vision", AccessRole::Viewer)), Some(AccessRole::Viewer));
        assert_eq!(role_with(grant("speech", AccessRole::Admin)), None);
    }
}
