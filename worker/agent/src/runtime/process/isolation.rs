//! Prepares what a replica's account may reach on a node that isolates users.

use std::fs;
use std::io;
use std::os::unix::fs::lchown;
use std::path::{Path, PathBuf};

use muster_agent_core::launch::{NodeFacts, value_of};
use muster_files::rights::{ReplicaAccount, share_claims};
use muster_model::{LaunchSpec, VolumeSource};
use muster_privileges::{Account, Confinement, ownership};
use muster_shim::record::{Isolation, LAYERS_DIR, Launch};
use muster_shim::{AGENT_SOCKET, BINARY_VARIABLE, Failure};

use super::directory::{self, DataDirectory};
use super::prepare::Environments;
use super::shared::Shared;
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
