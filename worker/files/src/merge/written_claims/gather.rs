//! Brings what a gang has left in its further directories of a claim to the claim's own node.
//!
//! A node asks for that when its ranks have succeeded. After any other end the gang may restart, so
//! the files are gathered only when another job is about to use the claim, or before the records
//! become useless because the job is deleted or a directory is moved.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_blobs::Source;
use muster_folders::outputs::{DIGEST_TIMEOUT, SEARCH_TIMEOUT, modification_time};
use muster_model::{Fence, LaunchSpec, MergePeer, Uid};
use muster_outputs::versions::{self, Change, Choices, Versions};
use tokio::task::spawn_blocking;
use tracing::warn;

use super::earlier_files::remove_downloads;
use super::{ClaimDirectory, Record, is_log, record};
use crate::merge::copy::{FolderCopy, Inventory, read_record, write_record};
use crate::merge::peers::{Question, RemoteCopy};
use crate::merge::update::{MAX_PATHS_PER_REQUEST, deliver};
use crate::merge::{Error, Merge, files};
use crate::shared::Shared;

/// The record with the start after which each node's files were last gathered.
const GATHERED_FILE: &str = "gathered.json";
/// Longer than a tick of the clock that files get their times from.
const FILE_CLOCK_TICK: Duration = Duration::from_millis(20);

/// Asks the nodes of a job's claims to gather its files from this one.
pub(crate) async fn hand_in(shared: &Arc<Shared>, job: &Uid) {
    for record in records_of(shared, job).await {
        if record.claim.first.is_some() {
            complete(shared, job, record).await;
        }
    }
}

/// Gathers the files of a job that is being deleted. Each node keeps its records until this
/// returns, so the first node to get here still finds those of the others.
pub(crate) async fn before_deletion(shared: &Arc<Shared>, job: &Uid) {
    for record in records_of(shared, job).await {
        complete(shared, job, record).await;
    }
}

/// Has the agent of `node` finish all gathering that involves its directory of a claim, which is
/// about to be moved away. A failure loses no file, so it is only logged.
pub async fn before_move(node: &str, agent: Arc<dyn Source>, namespace: &str, claim: &str) {
    // The question is about no job, but a request must name one.
    let mut remote = RemoteCopy::of_job(node.into(), agent, Uid("move".into()), PathBuf::new());
    remote.claim = Some(claim.to_owned());
    let question = Question::GatherAll { namespace: namespace.to_owned() };
    if let Err(error) = remote.ask::<()>(question, DIGEST_TIMEOUT).await {
        warn!(node, claim, %error, "a directory of a claim is moved without being gathered");
    }
}

/// Answers [`before_move`].
pub(in crate::merge) async fn all(shared: &Arc<Shared>, namespace: &str, claim: &str) {
    for (job, record) in ended_users(shared, namespace, claim).await {
        complete(shared, &job, record).await;
    }
}

/// Does this node's part in gathering a job's files, whether it has the claim or a further
/// directory.
async fn complete(shared: &Arc<Shared>, job: &Uid, record: Record) {
    let claim = record.claim;
    let mut errors = Vec::new();
    if let Some(first) = claim.first.clone() {
        let copy = FolderCopy::of_claim(shared, job.clone(), claim);
        let Ok(remote) = RemoteCopy::new(&copy, &first) else { return };
        let question = Question::Gather(shared.config.node_name.clone());
        let answer = remote.ask::<()>(question, DIGEST_TIMEOUT).await;
        errors.extend(answer.err().map(|error| remote.failure(error)));
    } else if claim.is_main {
        for member in &claim.members {
            let gathering = Box::pin(from_node(shared, job, &claim.name, &member.node, None));
            errors.extend(gathering.await.err());
        }
    }
    for error in errors {
        warn!(%job, %error, "files of a job in a claim stay on the node that has written them");
    }
}

/// Returns the records of a job's claims, if it has ended on this node.
async fn records_of(shared: &Shared, job: &Uid) -> Vec<Record> {
    let directory = shared.data.claim_merges_of(job);
    let reading = spawn_blocking(move || {
        let claims = muster_disk::entries(&directory).unwrap_or_default();
        let records = claims.iter().filter_map(|claim| Record::read(&claim.path()).ok()?);
        Vec::from_iter(records.filter(Record::has_ended))
    });
    reading.await.unwrap_or_default()
}

/// Returns the jobs that have used a claim on this node, and have ended here.
async fn ended_users(shared: &Shared, namespace: &str, claim: &str) -> Vec<(Uid, Record)> {
    let Ok(root) = fs::canonicalize(&shared.config.claims) else { return Vec::new() };
    let parent = root.join(namespace);
    let all_records = shared.data.claim_merges();
    let name = claim.to_owned();
    let reading = spawn_blocking(move || record::users(&all_records, &parent, &name));
    let Ok(Ok(mut users)) = reading.await else { return Vec::new() };
    users.retain(|(_, record)| record.has_ended());
    users
}

/// Gathers what earlier jobs have left on other nodes, before a replica uses this node's claim.
pub(super) async fn before_start(shared: &Arc<Shared>, spec: &LaunchSpec, claim: &str) {
    let mut users = ended_users(shared, spec.job.namespace.as_str(), claim).await;
    users.retain(|(job, _)| *job != spec.job_uid);

    let mut failed = BTreeSet::new();
    for (job, record) in &users {
        for MergePeer { node, .. } in &record.claim.members {
            if failed.contains(node) {
                continue;
            }
            match from_node(shared, job, claim, node, Some(spec)).await {
                Ok(()) | Err(Error::NotServed) => {}
                Err(error) => {
                    failed.insert(node);
                    let text = format!(
                        "claim {claim} may lack files that job {} has written on node {node}: \
                         {error}",
                        record.claim.job
                    );
                    shared.notify((spec.id, spec.fence), text).await;
                }
            }
        }
    }
    if !users.is_empty() {
        // The files that have just arrived must not count as the new job's.
        tokio::time::sleep(FILE_CLOCK_TICK).await;
    }
}

/// Gathers a job's files from one node, unless that has been done, or the job still runs there.
pub(in crate::merge) async fn from_node(
    shared: &Arc<Shared>,
    job: &Uid,
    claim: &str,
    node: &str,
    replica: Option<&LaunchSpec>,
) -> Result<(), Error> {
    let lock = shared.locks.get(&format!("{job}/{claim}"), &BTreeMap::new()).lock;
    let lock = lock.lock_owned().await;
    let Some(copy) = FolderCopy::open_claim(shared, job.clone(), claim)? else { return Ok(()) };
    let copy = Arc::new(FolderCopy { _lock: Some(lock), ..copy });

    let Some(directory) = copy.claim.clone().filter(|claim| claim.is_main) else { return Ok(()) };
    let Some(peer) = directory.members.iter().find(|peer| peer.node == node) else { return Ok(()) };
    let reading = copy.blocking(|copy| {
        let done: BTreeMap<String, Fence> = read_record(&copy.records().join(GATHERED_FILE))?;
        Ok((copy.starts()?.last, done))
    });
    let (start, mut done) = reading.await?;
    let Some(start) = start.filter(|start| done.get(node) != Some(&start.fence)) else {
        return Ok(());
    };

    let merge = Merge {
        copy,
        fence: start.fence,
        replica,
        gang: &start.nodes,
        checkpoints: None,
        allows_root: false,
        is_required: false,
        is_restart: false,
    };
    match merge.gather(&directory, peer).await {
        Ok(true) => {
            done.insert(node.to_owned(), start.fence);
            let path = merge.copy.records().join(GATHERED_FILE);
            Ok(merge.copy.blocking(move |_| write_record(&path, &done)).await?)
        }
        Ok(false) => Ok(()),
        Err(error) => {
            remove_downloads(&merge, &directory).await;
            Err(error)
        }
    }
}

impl Merge<'_> {
    /// Returns whether the job has ended on the other node, so that its files were gathered.
    async fn gather(&self, claim: &ClaimDirectory, peer: &MergePeer) -> Result<bool, Error> {
        let remote = RemoteCopy::new(&self.copy, peer)?;
        let asking = remote.ask::<Option<Inventory>>(Question::Ended(self.fence), SEARCH_TIMEOUT);
        let answer = asking.await.map_err(|error| remote.failure(error))?;
        let Some(Inventory { versions: mut offered, .. }) = answer else { return Ok(false) };
        // The merge before this start has brought the rest, and a third node may have replaced it.
        offered.0.retain(|_, it| it.fence == Some(self.fence) && it.writer == peer.node);

        let own = self.copy.blocking(FolderCopy::inventory).await?;
        let mut choices = versions::choose(&[&own.versions, &offered], self.gang);
        choices.retain(|_, choice| choice.source == 1);
        let written = own.versions.clone();
        let filtering = self.copy.blocking(move |copy| {
            copy.as_job(|root| Ok(without_overtaken(root, &written, choices)))
        });
        let (choices, mut changes) = self.plan(&own, filtering.await?).await?;

        let mut rivals = Vec::new();
        for (path, version) in offered.0 {
            if version.kind.is_file_or_link() && !choices.contains_key(&path) && !is_log(&path) {
                let may_be_equal =
                    own.versions.0.get(&path).is_some_and(|it| it.kind == version.kind);
                let kind = version.kind;
                rivals.push(Change { path, kind, source: 1, may_be_equal, keeps_own: true });
            }
        }
        let sources = [None, Some(remote.clone())];
        for list in [&mut changes, &mut rivals] {
            let equal = self.find_equal(list, &sources).await?;
            list.retain(|change| !equal.contains(change.path.as_os_str()));
        }

        let staged = self.fetch(changes, &sources).await?;
        let claim = claim.clone();
        let generation = self.fence.generation;
        let installing = self
            .copy
            .blocking(move |copy| deliver(copy, &claim, &own.versions, generation, staged));
        let left = rivals.into_iter().map(|change| change.path).chain(installing.await?.in_use);
        let left: Vec<OsString> = left.map(PathBuf::into_os_string).collect();

        if left.len() <= MAX_PATHS_PER_REQUEST {
            let telling = remote.ask::<()>(Question::Gathered(left), SEARCH_TIMEOUT);
            telling.await.map_err(|error| remote.failure(error))?;
        }
        Ok(true)
    }
}

/// Leaves out the files that somebody else has written here since. Blocks.
fn without_overtaken(root: &Path, written: &Versions, choices: Choices) -> Choices {
    let mut choices = files::without_skipped(root, Path::new(""), choices);
    choices.retain(|path, choice| {
        let is_later =
            |it: fs::Metadata| it.is_file() && modification_time(&it) > choice.version.modified;
        written.0.contains_key(path) || !fs::symlink_metadata(root.join(path)).is_ok_and(is_later)
    });
    choices
}

/// Returns the job's last start on this node, if all its replicas here have ended. Blocks.
pub(in crate::merge) fn ended_start(copy: &FolderCopy) -> io::Result<Option<Fence>> {
    let has_ended = Record::read(&copy.records())?.is_some_and(|record| record.has_ended());
    Ok(if has_ended { copy.starts()?.last_fence() } else { None })
}

/// The list outlives the jobs that have written the files.
fn list_path(copy: &FolderCopy, claim: &ClaimDirectory) -> PathBuf {
    let namespace = claim.parent.file_name().unwrap_or_default();
    copy.shared.data.gathered_claims().join(namespace).join(&claim.name)
}

/// Returns the files that were written here, and that the claim's own node has had. Blocks.
pub(super) fn gathered_files(copy: &FolderCopy, claim: &ClaimDirectory) -> io::Result<Versions> {
    read_record(&list_path(copy, claim))
}

/// Adds the job's files, except for `others`, to the [`gathered_files`]. Blocks.
pub(in crate::merge) fn note_gathered(copy: &FolderCopy, others: &[OsString]) -> io::Result<()> {
    let Some(claim) = &copy.claim else { return Ok(()) };
    let mut new = copy.inventory()?.versions.0;
    for path in others {
        new.remove(Path::new(path));
    }
    if new.is_empty() {
        return Ok(());
    }

    let _changing = record::CHANGING.lock();
    let mut files = gathered_files(copy, claim)?;
    files.0.extend(new);
    copy.as_job(|root| {
        files
            .0
            .retain(|path, _| fs::symlink_metadata(root.join(path)).is_ok_and(|it| it.is_file()));
        Ok(())
    })?;
    let path = list_path(copy, claim);
    muster_disk::create_private_dir(path.parent().unwrap_or(&path))?;
    write_record(&path, &files)
}
