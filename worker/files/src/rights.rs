//! The accounts of jobs on a node that isolates users, and the rights with which their files are
//! opened.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::path::Path;

use muster_disk::{Durability, write_atomic_private};
use muster_model::{NAMESPACE_IDS, Uid};
use muster_privileges::{Account, Confinement, ownership};
use muster_shim::record;

use crate::WorkingFolder;
use crate::directory::{self, DataDirectory};
use crate::shared::Shared;

/// The account that a replica runs as.
#[derive(Debug, Clone)]
pub struct ReplicaAccount {
    pub account: Account,
    /// Whether it is missing from the node's user database.
    pub is_numeric: bool,
    pub namespace_group: u32,
    /// Whether containers that run from their image may run as its user, who may be root.
    pub allows_root: bool,
    /// What the job's owner should know about the choice.
    pub notices: Vec<String>,
    /// The models, and the copies of input artifacts, that the replica uses.
    pub cached_paths: Vec<std::path::PathBuf>,
}

/// Returns the rights with which the agent opens the files that a job names.
pub fn file_rights(data: &DataDirectory, job: &Uid, account: Account) -> Confinement {
    let folders = [data.copies_of(job), data.kept_tmp_of(job), data.logs_of(job)];
    Confinement::new(account, folders.into_iter().filter(|folder| folder.exists()).collect())
}

/// Returns the folder in which a job runs on this node, with the rights to read its files.
pub(crate) fn working_folder(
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
pub fn record_account(
    data: &DataDirectory,
    job: &Uid,
    account: Option<&Account>,
) -> io::Result<()> {
    let root = Account::numeric("root".into(), 0, "/".into());
    let json = serde_json::to_vec(account.unwrap_or(&root))?;
    write_atomic_private(&data.account_of(job), &json, Durability::Buffered)
}

/// Returns the account that a job last ran as on this node.
pub fn recorded_account(data: &DataDirectory, job: &Uid) -> Option<Account> {
    let name = Some(job.0.as_str()).filter(|name| directory::is_safe_component(name))?;
    record::read(&data.accounts(), name).ok()?
}

/// Makes sure that the directory `claims` in `root` belongs to the group of the job's namespace.
pub fn share_claims(root: &Path, claims: &Path, chosen: &ReplicaAccount) -> io::Result<()> {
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
