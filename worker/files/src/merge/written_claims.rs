//! Merges what a gang has written in its nodes' directories of a claim, as its folder is merged.
//!
//! Unlike a copy of a folder, a claim holds files of other jobs, which a merge leaves alone. Its
//! own node gathers what a gang leaves on the others, see [`gather`], and gives the result to the
//! nodes of the next gang, see [`earlier_files`].

mod directory;
mod earlier_files;
pub(crate) mod gather;
mod record;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_disk::optional;
use muster_model::annotations::PER_NODE;
use muster_model::data::{ClaimCopy, ClaimMerge};
use muster_model::{LaunchSpec, MergeTask, Uid};
use muster_outputs::versions::Kind;
use muster_privileges::{Account, Confinement, access_files};
use muster_shim::Failure;
use tracing::warn;

use super::copy::FolderCopy;
use super::peers::{Question, RemoteCopy};
use super::{Error, Merge};
use crate::rights;
use crate::rights::ReplicaAccount;
use crate::shared::{Key, Shared};
pub(super) use directory::{ClaimDirectory, Installed};
pub(super) use record::Record;

/// Another job may delete or rewrite a file between the search and the transfer.
const MAX_ATTEMPTS: usize = 3;
/// The agent's own directory beside those of the namespaces.
const DOWNLOADS_DIR: &str = ".incoming";

/// Returns where the files that a job's merges fetch wait, given the directory with all claims.
pub(crate) fn downloads_of(claims: &Path, job: &Uid) -> PathBuf {
    claims.join(DOWNLOADS_DIR).join(&job.0)
}

/// Creates the directory of [`downloads_of`], which no job can reach. Blocks.
pub(super) fn create_downloads(claims: &Path, job: &Uid) -> io::Result<()> {
    let all = claims.join(DOWNLOADS_DIR);
    muster_disk::create_private_dir(&all)?;
    // Others may be able to create entries among the namespaces.
    let found = fs::symlink_metadata(&all)?;
    if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::Error::other(format!("{} is not the agent's; delete it", all.display())));
    }
    muster_disk::create_private_dir(&downloads_of(claims, job))
}

/// Removes the coordinator's orders from `spec`, and does this node's part of each. All nodes take
/// the claims in the same order, so none waits for another in a circle.
pub(crate) async fn run(
    shared: &Arc<Shared>,
    spec: &mut LaunchSpec,
    chosen: Option<&ReplicaAccount>,
) -> Result<(), Failure> {
    let claims = spec.claims.clone();
    // The job can read its launch file, and needs no addresses of other agents.
    for copy in spec.claims.values_mut() {
        copy.merge = None;
    }

    for (name, copy) in &claims {
        if !copy.is_extra {
            Box::pin(gather::before_start(shared, spec, name)).await;
        }
        let Some(order) = &copy.merge else { continue };
        let task = Task { shared, spec, chosen, name, copy, order };
        let failure = |error: Error| {
            Failure::transient(format!(
                "its ranks would start from different files in claim {name}: {error}. If they do \
                 not need the same files, annotate the claim with {PER_NODE}=true"
            ))
        };
        // The other nodes wait for this claim, so this one must not wait for them at the next.
        let Some(folder) = task.open().await.map_err(|error| failure(error.into()))? else { break };
        Box::pin(task.run(folder)).await.map_err(failure)?;
    }
    Ok(())
}

/// Records that a replica has ended at `end`, so that later writes do not count as its job's.
pub(crate) async fn record_end(shared: &Shared, job: &Uid, key: Key, end: std::time::SystemTime) {
    let records = shared.data.claim_merges_of(job);
    let recording = tokio::task::spawn_blocking(move || {
        let claims = muster_disk::entries(&records)?;
        claims.iter().try_for_each(|claim| record::end_period(&claim.path(), key, end))
    });
    if let Err(error) = recording.await.map_err(io::Error::from).flatten() {
        warn!(%job, %error, "later writes to the claims of a job will count as its own");
    }
}

/// The merge of one claim for one replica.
struct Task<'a> {
    shared: &'a Arc<Shared>,
    spec: &'a LaunchSpec,
    chosen: Option<&'a ReplicaAccount>,
    name: &'a str,
    copy: &'a ClaimCopy,
    order: &'a ClaimMerge,
}

impl Task<'_> {
    async fn run(&self, copy: Arc<FolderCopy>) -> Result<(), Error> {
        let order = &self.order.order;
        let merge = Merge {
            copy,
            fence: self.spec.fence,
            replica: Some(self.spec),
            gang: &order.nodes,
            checkpoints: None,
            allows_root: false,
            is_required: true,
            is_restart: self.order.first_start.is_some(),
        };

        for attempt in 1.. {
            match merge.run(&order.task).await {
                Err(Error::Transfer { .. } | Error::Io(_)) if attempt < MAX_ATTEMPTS => {}
                result => {
                    result?;
                    break;
                }
            }
        }
        merge.check_members(&order.task).await
    }

    /// Records that the replica may write from now on. Returns `None` if the claim's directory is
    /// missing, in which case the shim fails the start and says why.
    async fn open(&self) -> io::Result<Option<Arc<FolderCopy>>> {
        let Self { shared, spec, chosen, name, copy, order } = *self;
        let claims = &shared.config.claims;
        let Some(root) = optional(claims, fs::canonicalize(claims))? else { return Ok(None) };

        let short_uid: String = spec.job_uid.0.chars().take(8).collect();
        // The containers of such a job may have written as any user.
        let confined = chosen.filter(|chosen| !chosen.allows_root);
        let claim = ClaimDirectory {
            name: name.to_owned(),
            parent: root.join(spec.job.namespace.as_str()),
            is_main: !copy.is_extra,
            paths: order.paths.iter().map(PathBuf::from).collect(),
            job: format!("{}-{short_uid}", spec.job.name),
            rights: confined.map(|chosen| chosen.account.clone()),
            owner: chosen.map(|it| Account { gid: it.namespace_group, ..it.account.clone() }),
            first: match &order.order.task {
                MergeTask::Receive(first) => Some(first.clone()),
                _ => None,
            },
            members: order.members.clone(),
        };

        let lock = shared.locks.get(&format!("{}/{name}", spec.job_uid), &BTreeMap::new());
        let folder = Arc::new(FolderCopy {
            _lock: Some(lock.lock.lock_owned().await),
            ..FolderCopy::of_claim(shared, spec.job_uid.clone(), claim.clone())
        });

        let key = (spec.id, spec.fence);
        let first_start = order.first_start;
        let must_exist = copy.must_exist;
        let may_change =
            matches!(order.order.task, MergeTask::Collect { .. } | MergeTask::Receive(_));
        let chosen = chosen.cloned();
        let opening = folder.blocking(move |folder| {
            if may_change {
                if must_exist && !fs::exists(claim.path())? {
                    return Ok(false);
                }
                create_directory(&claim, chosen.as_ref())?;
            }

            // The records are removed with the job's logs.
            let logs = folder.shared.data.logs_of(&folder.job);
            let has_run_here = !muster_disk::entries(&logs)?.is_empty();
            muster_disk::create_private_dir(&logs)?;
            let may_have_files = claim.is_main || has_run_here;
            let start = record::Start { key, first_start, may_have_files };
            record::begin_period(&folder.records(), claim, start)?;
            Ok(true)
        });
        Ok(opening.await?.then_some(folder))
    }
}

/// Creates the directory of a claim as the shim would, unless it exists. Blocks.
fn create_directory(claim: &ClaimDirectory, chosen: Option<&ReplicaAccount>) -> io::Result<()> {
    let path = claim.path();
    let is_new = !fs::exists(&path)?;
    if let Some((chosen, root)) = chosen.zip(claim.parent.parent())
        && (is_new || claim.rights.is_some())
    {
        rights::share_claims(root, &claim.parent, chosen)?;
    }
    if !is_new {
        return Ok(());
    }

    let rights = chosen.map(|it| Confinement::new(it.account.clone(), vec![claim.parent.clone()]));
    access_files(rights.as_ref(), || {
        muster_disk::create_private_dir(&path)?;
        if rights.is_some() {
            // Another account of the namespace may have been faster.
            let _ = fs::set_permissions(&path, Permissions::from_mode(0o2770));
        }
        Ok(())
    })?
}

/// Whether ranks may resume from an entry, which is any file but a log or TensorBoard's events.
pub(super) fn may_be_state(path: &Path, kind: &Kind) -> bool {
    kind.is_file_or_link() && !is_log(path)
}

/// Whether a file is a log or has TensorBoard's events.
pub(crate) fn is_log(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.extension().is_some_and(|extension| extension == "log")
        || name == "log.txt"
        || name.starts_with("events.out.tfevents.")
}

impl Merge<'_> {
    /// Returns `error` if this node has files of the job that other nodes may lack. A job that has
    /// written only logs starts alike everywhere.
    pub(super) async fn fail_if_files_are_required(&self, error: Error) -> Result<(), Error> {
        if !self.is_required {
            return Ok(());
        }
        let own = self.copy.blocking(FolderCopy::inventory).await?;
        let has_files = own.versions.0.iter().any(|(path, it)| may_be_state(path, &it.kind));
        if has_files { Err(error) } else { Ok(()) }
    }

    /// Waits until the other nodes have taken over the merged files. One that cannot reach this
    /// node does not know whether it lacks any.
    pub(super) async fn check_members(&self, task: &MergeTask) -> Result<(), Error> {
        let MergeTask::Collect { members, .. } = task else { return Ok(()) };
        let starts = self.copy.blocking(FolderCopy::starts).await?;
        if !self.is_required || !starts.last.is_some_and(|start| start.is_merged) {
            return Ok(());
        }

        for member in members {
            self.report(format!("waiting for node {} to take over the job's files", member.node));
            let remote = RemoteCopy::new(&self.copy, member)?;
            let answer = remote.wait_for(Question::Merged(self.fence)).await?;
            if !answer.last.is_some_and(|start| start.is_merged) {
                self.fail_if_files_are_required(Error::NotMerged { node: remote.node }).await?;
            }
        }
        Ok(())
    }
}
