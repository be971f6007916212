//! Chooses the Unix account of a job: the one that an admin has mapped to its owner, or that of its
//! namespace.

use muster_model::annotations::{OWNER_ONLY, RUN_AS};
use muster_model::{
    Grant, Identity, JobAccount, JobId, Namespace, OPERATOR_USER, ObjectKey, RunAs, UserName,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::draft::Draft;
use crate::record::{Job, Node, Object};
use crate::state::State;

pub(crate) const MAPPINGS: &str = "unixaccounts.muster.dev";
/// The stored name of the resource that decides which namespaces need nodes that isolate users.
pub const ISOLATION_POLICIES: &str = "isolationpolicies.muster.dev";

/// The uid and gid that are reserved for a namespace from its first job until it is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceAccount {
    pub id: u32,
}

/// The spec of a `UnixAccount`.
#[derive(Debug, Deserialize)]
struct Mapping {
    account: String,
    uid: u32,
}

/// The spec of the `IsolationPolicy`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct IsolationPolicy {
    all_namespaces: Option<bool>,
    namespaces: Option<Vec<String>>,
}

fn cluster_key(resource: &str, name: &str) -> ObjectKey {
    ObjectKey { resource: resource.into(), namespace: String::new(), name: name.into() }
}

/// Returns the key of a user's mapping. A removed user has none, even if a namesake has.
fn mapping_key(state: &State, user: &UserName) -> Option<ObjectKey> {
    (!state.people().is_removed(user)).then(|| cluster_key(MAPPINGS, user.login_name()))
}

fn isolation_policy_key() -> ObjectKey {
    cluster_key(ISOLATION_POLICIES, "cluster")
}

/// Whether a job that this user submits now runs as the user's own account.
pub(crate) fn is_mapped(draft: &Draft<'_>, user: Option<&UserName>) -> bool {
    let key = user.and_then(|user| mapping_key(draft.base, user));
    key.is_some_and(|key| draft.object(&key).is_some())
}

impl Node {
    /// Whether it takes only the jobs of the cluster's owner.
    pub fn is_owner_only(&self) -> bool {
        self.label(OWNER_ONLY).is_some_and(|value| value == "true")
    }
}

impl State {
    /// Whether a user counts as the cluster's owner: the operator, and whoever has a token that
    /// grants everything, as the owner has on a workstation.
    pub fn is_cluster_owner(&self, user: &UserName) -> bool {
        let user = crate::charged_user(user);
        let people = self.people();
        let has_full_token = |person| {
            people.credentials(person).any(|(_, token)| {
                !token.has_expired(self.meta().now) && token.grants().contains(&Grant::everything())
            })
        };
        user.0 == OPERATOR_USER || people.owner(&user).is_some_and(|(id, _)| has_full_token(id))
    }

    /// Whether a job belongs to somebody else than the cluster's owner.
    pub(crate) fn is_guest_job(&self, job: &Job) -> bool {
        job.owner.as_ref().is_some_and(|owner| !self.is_cluster_owner(owner))
    }

    /// Whether a job runs under the owner's account, on a node that takes only the owner's jobs.
    pub fn runs_as_cluster_owner(&self, id: JobId) -> bool {
        let mut nodes = self.live_replicas_of(id).filter_map(|(_, it)| self.node(it.node));
        nodes.any(Node::is_owner_only)
    }

    /// Whether the jobs that a user submits now run as an account of the user's own.
    pub fn has_account(&self, user: &UserName) -> bool {
        self.mapping(user).is_some()
    }

    /// Whether a uid is that of a namespace's account, or of the account that `user` is mapped to.
    pub fn is_account_of(&self, uid: u32, namespace: &Namespace, user: Option<&UserName>) -> bool {
        let shared = self.tables().namespace_accounts.get(&namespace.to_string());
        let own = user.and_then(|user| Some(self.mapping(user)?.spec::<Mapping>(user)));
        shared.is_some_and(|account| account.id == uid)
            || matches!(own, Some(Ok(mapping)) if mapping.uid == uid)
    }

    /// Whether a uid is that of a user's own account, as which no manifest of a namespace may run.
    pub fn is_personal_account(&self, uid: u32, namespace: &Namespace) -> bool {
        let mut mappings = self.objects_of(MAPPINGS).map(|(key, it)| it.spec::<Mapping>(key));
        // An unreadable mapping may have any uid.
        self.run_as(namespace).unwrap_or_default() == RunAs::OwnAccount
            && mappings.any(|mapping| mapping.map_or(true, |mapping| mapping.uid == uid))
    }

    fn mapping(&self, user: &UserName) -> Option<&Object> {
        self.tables().objects.get(&mapping_key(self, user)?)
    }

    /// Returns the account of a job's next replicas, or `None` if its namespace has no id yet.
    pub(crate) fn job_account(&self, job: &Job) -> Option<JobAccount> {
        let namespace = &job.key.namespace;
        Some(JobAccount {
            namespace_id: self.tables().namespace_accounts.get(&namespace.to_string())?.id,
            identity: self.identity(job),
            run_as: self.run_as(namespace).unwrap_or_default(),
            requires_isolation: self.requires_isolation(namespace),
        })
    }

    fn identity(&self, job: &Job) -> Identity {
        let Some(user) = job.owner.clone() else {
            return Identity::Namespace;
        };
        if !job.runs_as_owner {
            return Identity::Namespace;
        }
        match self.mapping(&user).map(|mapping| mapping.spec(&user)) {
            Some(Ok(Mapping { account, uid })) => Identity::User { user, account, uid },
            None | Some(Err(_)) => Identity::Unmapped { user },
        }
    }

    fn run_as(&self, namespace: &Namespace) -> Option<RunAs> {
        let object = self.tables().objects.get(&cluster_key("namespaces", namespace.as_str()))?;
        // An unreadable namespace grants no other account.
        let manifest: Value = object.manifest(namespace).ok()?;
        RunAs::named(muster_model::annotations::of_manifest(&manifest).get(RUN_AS)?)
    }

    /// Whether the jobs of a namespace may run only on nodes that isolate users.
    pub fn requires_isolation(&self, namespace: &Namespace) -> bool {
        let key = isolation_policy_key();
        let Some(object) = self.tables().objects.get(&key) else { return false };
        // An unreadable policy may cover any namespace.
        let Ok(policy) = object.spec::<Option<IsolationPolicy>>(&key) else { return true };
        policy.is_some_and(|IsolationPolicy { all_namespaces, namespaces }| {
            all_namespaces == Some(true)
                || namespaces.iter().flatten().any(|name| name == namespace.as_str())
        })
    }
}
