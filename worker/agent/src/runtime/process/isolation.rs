//! Prepares what a replica's account may reach on a node that isolates users.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use muster_agent_core::launch::{NodeFacts, value_of};
use muster_disk::{Durability, write_atomic_private};
use muster_model::{LaunchSpec, NAMESPACE_IDS, Uid, VolumeSource};
use muster_privileges::{Account, Confinement, ownership};
use muster_shim::record::{self, Isolation, LAYERS_DIR, Launch};
use muster_shim::{AGENT_SOCKET, BINARY_VARIABLE, Failure};

use super::account::ReplicaAccount;
use super::directory::{self, DataDirectory};
use super::prepare::Environments;
use super::shared::Shared;
use crate::runtime::WorkingFolder;
use crate::runtime::images::Source;

/// The agent's variables that name its own files. Sharing a cache of models would let one user
/// change what another one loads.
const PERSONAL_VARIABLES: [&str; 9] = [
    "HOME",
    "USER",
    "LOGNAME",
    "SHELL",
    "TMPDIR",
    "TORCH_HOME",
    "HF_HOME",
    "HF_HUB_CACHE",
    "TRANSFORMERS_CACHE",
];

/// Returns the rights with which the agent opens the files that a job names.
pub(super) fn file_rights(data: &DataDirectory, job: &Uid, account: Account) -> Confinement {
    let folders = [data.copies_of(job), data.kept_tmp_of(job), data.logs_of(job)];
    Confinement::new(account, folders.into_iter().filter(|folder| folder.exists()).collect())
}

/// Returns the folder in which a job runs on this node, with the rights to read its files.
pub(super) fn working_folder(
    shared: &Shared,
    job: &Uid,
    submitted: &Path,
) -> io::Result<WorkingFolder> {
    let data = &shared.data;
    // A job that ran before the node began to isolate users has no account.
    let account = recorded_account(data, job).unwrap_or_else(Account::anonymous);
    let is_confined = shared.config.isolates_users && account.uid != 0;
    let rights = is_confined.then(|| file_rights(data, job, account));
    Ok(WorkingFolder { rights, ..super::folder::working_folder(data, job, submitted)? })
}

/// Records the account of a job, for as long as it has logs. `None` stands for root.
pub(super) fn record_account(
    data: &DataDirectory,
    job: &Uid,
    account: Option<&Account>,
) -> io::Result<()> {
    let root = Account::numeric("root".into(), 0, "/".into());
    let json = serde_json::to_vec(account.unwrap_or(&root))?;
    write_atomic_private(&data.account_of(job), &json, Durability::Buffered)
}

/// Returns the account that a job last ran as on this node.
pub(super) fn recorded_account(data: &DataDirectory, job: &Uid) -> Option<Account> {
    let name = Some(job.0.as_str()).filter(|name| directory::is_safe_component(name))?;
    record::read(&data.accounts(), name).ok()?
}

/// Fills in how a replica is confined, and prepares the directories that it shares with others.
pub(super) fn plan(
    shared: &Shared,
    launch: &mut Launch,
    environments: &Environments,
    chosen: ReplicaAccount,
    helpers: Option<PathBuf>,
) -> Result<(), Failure> {
    let data = &shared.data;
    let spec = &launch.spec;
    let account = &chosen.account;
    let mut paths = vec![
        data.replica(&directory::name(spec)),
        data.logs_of(&spec.job_uid),
        data.copies_of(&spec.job_uid),
    ];
    paths.extend_from_slice(&chosen.cached_paths);
    paths.extend(Some(data.trial_folder_of(&spec.job_uid)).filter(|folder| folder.exists()));

    let agent_path = |name| value_of(&launch.node.agent, name).map(Path::new);
    paths.extend(agent_path(AGENT_SOCKET).and_then(Path::parent).map(Path::to_owned));
    paths.extend(launch.lent_credentials().map(Path::to_owned));
    paths.extend(agent_path(BINARY_VARIABLE).map(Path::to_owned));
    for environment in environments.values() {
        if let Source::Shared(environment) = &environment.source {
            paths.extend(environment.folders());
        }
    }

    if account.home == data.home_of(account.uid) {
        create_home(account).map_err(|error| {
            let home = account.home.display();
            let node = &launch.node.name;
            Failure::transient(format!("cannot create {home} on node {node}: {error}"))
        })?;
        paths.push(account.home.clone());
    }

    // The shim reports a missing directory of claims.
    if has_claims(spec)
        && let Ok(root) = fs::canonicalize(&launch.claims)
    {
        let claims = root.join(spec.job.namespace.as_str());
        share_claims(&root, &claims, &chosen).map_err(|error| {
            Failure::transient(format!(
                "node {} cannot give the claims in {2} to the job's namespace: {error}; where the \
                 storage lets you, run `mkdir -p {2} && chgrp -R {1} {2} && chmod -R g+rwX,o= {2} \
                 && chmod g+s {2}`",
                launch.node.name,
                chosen.namespace_group,
                claims.display(),
            ))
        })?;
        launch.claims = root;
        paths.push(claims);
    }

    set_personal_variables(&mut launch.node, account);
    let cards = launch.minors(&launch.gpus());
    launch.isolation = Some(Isolation {
        confinement: Confinement { account: chosen.account, paths, cards },
        is_numeric: chosen.is_numeric,
        namespace_group: chosen.namespace_group,
        helpers,
    });

    Ok(())
}

/// Lets the account use what the agent has created for a replica in `directory`.
pub(super) fn hand_over(
    data: &DataDirectory,
    directory: &Path,
    launch: &Launch,
    isolation: &Isolation,
) -> io::Result<()> {
    let account = &isolation.confinement.account;
    let layers = directory.join(LAYERS_DIR);
    if layers.exists() {
        ownership::give(&layers, account)?;
    }
    ownership::create_sticky(directory, isolation.namespace_group)?;
    ownership::create_sticky(&data.logs_of(&launch.spec.job_uid), isolation.namespace_group)?;
    launch.groups.delegate(launch.containers.len(), account.uid)
}

fn set_personal_variables(node: &mut NodeFacts, account: &Account) {
    for variables in [&mut node.portable, &mut node.host] {
        variables.retain(|(name, _)| {
            !PERSONAL_VARIABLES.contains(&name.as_str()) && !name.starts_with("XDG_")
        });
    }
    node.portable.push(("HOME".into(), account.home.to_string_lossy().into_owned()));
    node.portable.extend(["USER", "LOGNAME"].map(|name| (name.to_owned(), account.name.clone())));
}

fn create_home(account: &Account) -> io::Result<()> {
    muster_disk::create_private_dir(&account.home)?;
    lchown(&account.home, Some(account.uid), Some(account.gid))
}

fn has_claims(spec: &LaunchSpec) -> bool {
    spec.role.pod.volumes.iter().any(|volume| matches!(volume.source, VolumeSource::Claim { .. }))
}

/// Makes sure that the directory `claims` in `root` belongs to the group of the job's namespace.
pub(super) fn share_claims(root: &Path, claims: &Path, chosen: &ReplicaAccount) -> io::Result<()> {
    let group = chosen.namespace_group;
    let create = || {
        DirBuilder::new().mode(0o700).create(claims)?;
        lchown(claims, None, Some(group))
            .and_then(|()| fs::set_permissions(claims, Permissions::from_mode(0o2770)))
            .inspect_err(|_| drop(fs::remove_dir(claims)))
    };

    // Ids are assigned in ascending order. A deleted namespace's files must not go to its
    // successor.
    if let Ok(found) = fs::symlink_metadata(claims)
        && (NAMESPACE_IDS.start..group).contains(&found.gid())
    {
        // If this fails, the check below refuses the directory.
        let _ = fs::rename(claims, claims.with_extension(found.gid().to_string()));
    }

    let found = match fs::symlink_metadata(claims) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            // Storage that squashes root may let the account create it.
            let as_account = Confinement::new(chosen.account.clone(), Vec::new());
            let created = create().or_else(|_| as_account.access_files(create).flatten());
            // Another replica may have been faster.
            fs::symlink_metadata(claims).map_err(|error| created.err().unwrap_or(error))?
        }
        found => found?,
    };
    if found.is_dir() && found.gid() == group {
        return Ok(());
    }

    // Where others can create directories, this one may be a neighbour's.
    let is_open = fs::metadata(root)?.mode() & 0o022 != 0;
    if !found.is_dir() || is_open || NAMESPACE_IDS.contains(&found.gid()) {
        return Err(io::Error::other("it was not created for the namespace's group"));
    }

    ownership::share(claims, group)
}
