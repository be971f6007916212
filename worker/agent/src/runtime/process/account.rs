//! Chooses the account of a replica on a node that isolates users. A problem is always an error:
//! no replica runs as another account than the one that it is entitled to.

use std::ffi::CString;
use std::path::Path;
use std::sync::Arc;

use muster_files::rights::ReplicaAccount;
use muster_model::{Identity, LaunchSpec, NAMESPACE_IDS, RunAs};
use muster_privileges::{Account, Confinement, FALLBACK_NAMESPACE_IDS, TEMPORARY_IDS};
use muster_shim::Failure;
use nix::unistd::{Uid, User, getgrouplist};

use super::directory::DataDirectory;
use super::shared::Shared;

/// Returns the account that a replica runs as, or `None` if that is the agent's user.
pub(super) async fn choose_on_node(
    shared: &Arc<Shared>,
    spec: &LaunchSpec,
) -> Result<Option<ReplicaAccount>, Failure> {
    if !shared.config.isolates_users {
        return check_unisolated(spec, &shared.config.node.name).map(|()| None);
    }
    let shared = Arc::clone(shared);
    let spec = Box::new(spec.clone());
    let choosing = tokio::task::spawn_blocking(move || {
        let mut chosen = choose(&spec, &shared.config.node.name, &shared.data)?;
        if let Some(chosen) = &mut chosen
            && spec.role.uses_gpus()
        {
            let groups = &mut chosen.account.groups;
            groups.extend(&shared.devices().offer.amd_devices.groups);
            groups.sort_unstable();
            groups.dedup();
        }
        Ok(chosen)
    });
    choosing.await.unwrap_or_else(|panic| {
        Err(Failure::transient(format!("choosing the job's account has failed: {panic}")))
    })
}

/// Checks that a job may run on a node that does not isolate users.
fn check_unisolated(spec: &LaunchSpec, node: &str) -> Result<(), Failure> {
    if spec.account.as_ref().is_some_and(|account| account.requires_isolation) {
        Err(Failure::transient(format!(
            "node {node} does not isolate users, which the job's namespace requires; start its \
             agent as root, without --run-as"
        )))
    } else {
        Ok(())
    }
}

/// Returns the replica's account, or `None` if it may run as root and asks for that. Blocks,
/// because the user database may be remote.
pub(super) fn choose(
    spec: &LaunchSpec,
    node: &str,
    data: &DataDirectory,
) -> Result<Option<ReplicaAccount>, Failure> {
    let namespace = spec.job.namespace.as_str();
    let mut notices = Vec::new();
    let Some(job) = &spec.account else {
        return Err(Failure::transient("the coordinator has not named the job's account yet"));
    };

    let allows_root = job.run_as == RunAs::Root;
    let pod = &spec.role.pod;
    let mut containers = pod.init_containers.iter().chain(&pod.containers);
    let requested =
        if job.run_as != RunAs::OwnAccount { pod.main_container().security.user } else { None };

    let numeric = |name: String, id| Account::numeric(name, id, data.home_of(id));
    let (mut account, is_numeric) = match (&job.identity, requested) {
        (Identity::Unmapped { user }, _) => {
            return Err(Failure::permanent(format!(
                "node {node} cannot start the job, because {user} is no longer mapped to an \
                 account; run `muster account map {user} --to ACCOUNT`, or submit the job again"
            )));
        }
        _ if allows_root && containers.any(|container| container.security.user == Some(0)) => {
            return Ok(None);
        }
        (_, Some(uid)) if uid != 0 && !is_reserved(uid) => {
            match User::from_uid(Uid::from_raw(uid)).map_err(|error| lookup_failure(node, error))? {
                Some(found) => (from_database(found, node)?, false),
                None => (numeric(format!("muster-{uid}"), uid), true),
            }
        }
        (Identity::User { user, account, uid }, _) => {
            (mapped_account(&user.0, account, *uid, node)?, false)
        }
        (Identity::Namespace, _) => {
            (numeric(format!("muster-{namespace}"), job.namespace_id), true)
        }
    };
    if account.uid == 0 && allows_root {
        return Ok(None);
    }

    if account.uid == 0 || account.gid == 0 {
        return Err(Failure::permanent(format!(
            "the account {} is root or has root's group on node {node}, and jobs do not run as \
             root; map the user to another account with `muster account map`",
            account.name
        )));
    }

    account.groups.push(job.namespace_id);
    account.groups.retain(|group| *group != 0);
    account.groups.sort_unstable();
    account.groups.dedup();

    if !is_numeric && !can_enter(&account, &account.home) {
        let home = data.home_of(account.uid);
        notices.push(format!(
            "the home {} of {} does not exist on node {node}, or is closed to that account, so \
             HOME is {}, which only that node has; create or mount the home there",
            account.home.display(),
            account.name,
            home.display()
        ));
        account.home = home;
    }

    let namespace_group = job.namespace_id;
    Ok(Some(ReplicaAccount {
        account,
        is_numeric,
        namespace_group,
        allows_root,
        notices,
        cached_paths: Vec::new(),
    }))
}

/// Whether a manifest must not name this id. System calls read the largest one as "unchanged".
fn is_reserved(id: u32) -> bool {
    let ranges = [TEMPORARY_IDS, FALLBACK_NAMESPACE_IDS, NAMESPACE_IDS];
    id == u32::MAX || ranges.iter().any(|range| range.contains(&id))
}

fn mapped_account(user: &str, name: &str, uid: u32, node: &str) -> Result<Account, Failure> {
    let Some(found) = User::from_name(name).map_err(|error| lookup_failure(node, error))? else {
        return Err(Failure::permanent(format!(
            "{user} is mapped to the account {name}, which does not exist on node {node}; create \
             it there with uid {uid}"
        )));
    };
    if found.uid.as_raw() != uid {
        return Err(Failure::permanent(format!(
            "{user} is mapped to the account {name} with uid {uid}, but it has uid {0} on node \
             {node}; give it the same uid on all nodes, or run `muster account map {user} --to \
             {name} --uid {0}`",
            found.uid
        )));
    }
    from_database(found, node)
}

fn from_database(user: User, node: &str) -> Result<Account, Failure> {
    let name = CString::new(user.name.as_str()).unwrap_or_default();
    let groups = getgrouplist(&name, user.gid).map_err(|error| lookup_failure(node, error))?;
    Ok(Account {
        name: user.name,
        uid: user.uid.as_raw(),
        gid: user.gid.as_raw(),
        groups: groups.into_iter().map(|group| group.as_raw()).collect(),
        home: user.dir,
    })
}

fn lookup_failure(node: &str, error: nix::Error) -> Failure {
    Failure::transient(format!("the user database of node {node} cannot be read: {error}"))
}

/// Checks with the account's rights, because storage may treat root as nobody.
fn can_enter(account: &Account, directory: &Path) -> bool {
    let confinement = Confinement::new(account.clone(), Vec::new());
    confinement.access_files(|| directory.join(".").is_dir()).unwrap_or(false)
}
