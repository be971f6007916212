//! Gives all nodes of a restarting gang the files that its ranks have written in their copies of
//! the job's folder, and in their directories of its claims (ADR 73).
//!
//! The gang's first node collects the files of the others, which then take over its result. A
//! replica is not ready before its node has done so, and no rank starts before all are ready.

mod checkpoints;
pub(crate) mod claims;
mod copy;
mod files;
pub(crate) mod mounted;
pub(crate) mod mounted_runs;
pub(crate) mod moved;
pub(crate) mod new_folder;
mod peers;
#[cfg(test)]
mod tests;
mod update;
pub(crate) mod written_claims;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use muster_disk::human_size;
use muster_folders::outputs::CopyRecords;
use muster_folders::tree;
use muster_model::{
    Attempt, Fence, LaunchSpec, MergeCheckpoints, MergeOrder, MergePeer, MergeTask, StartFailure,
    Uid,
};
use muster_outputs::DELETIONS_DIR;
use muster_outputs::versions::{self, Absorbed, Choice, Kind, Versions, absorb};
use muster_privileges::ownership;
use muster_shim::{Failure, OrFailure};
use tokio::task::JoinSet;
use tracing::debug;

pub use self::files::{ORIGINALS_DIR, REPLACED_DIR};
use super::rights;
use super::shared::Shared;
use crate::rights::ReplicaAccount;
use copy::{FolderCopy, Inventory, Start, Starts};
pub(crate) use peers::CopySource;
pub use peers::MERGE_REQUEST_PREFIX;
use peers::{Question, RemoteCopy};

/// Limit for the nodes outside the gang that are asked at the same time.
const MAX_CONCURRENT_QUESTIONS: usize = 64;
/// A job that resumes through the module on the same nodes waits for no more than this.
const MAX_QUICK_MERGE_BYTES: u64 = 64 << 20;

/// Why a copy was not merged.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("without TLS, an agent of an earlier version serves no files to other agents")]
    NotServed,
    #[error("the transfer from node {node} has failed: {source}")]
    Transfer { node: String, source: Box<tree::Error> },
    #[error("the agent of node {node} does not answer other agents ({source})")]
    NoAnswer { node: String, source: Box<tree::Error> },
    #[error(
        "they need {}, and the disk has {} to spare (a directory with a file named CACHEDIR.TAG \
         is not copied)",
        human_size(*.needed),
        human_size(*.spare)
    )]
    NoRoom { needed: u64, spare: u64, are_logs: bool },
    #[error("node {node} has not handed over the job's checkpoints ({reason})")]
    NoCheckpoints { node: String, reason: String },
    #[error("node {node} cannot reach the agent of another node of the job")]
    NotMerged { node: String },
    #[error("{0}")]
    Impossible(String),
    #[error(
        "node {node} has written {names}, which the claim's own node lacks or has in another \
         version. Stop the job, save the files with `muster cp pvc://{claim} DIRECTORY`, and \
         discard those of that node with `muster disk delete claim/{claim} --node {node}`"
    )]
    Differs { node: String, claim: String, names: String },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The merge of one node before one generation.
#[derive(Debug)]
struct Merge<'a> {
    copy: Arc<FolderCopy>,
    fence: Fence,
    /// The replica that waits for the merge, and gets its messages.
    replica: Option<&'a LaunchSpec>,
    /// The names of the gang's nodes.
    gang: &'a [String],
    checkpoints: Option<&'a MergeCheckpoints>,
    /// Whether earlier starts may have left files that belong to root.
    allows_root: bool,
    /// Whether no rank may start unless all have the same files.
    is_required: bool,
    /// Whether the gang has run before, and so may have written files.
    is_restart: bool,
}

/// Removes the coordinator's order from a replica's annotations, and returns it.
pub(crate) fn take_order(spec: &mut LaunchSpec) -> Result<Option<MergeOrder>, Failure> {
    MergeOrder::take_from(&mut spec.role.pod.annotations)
        .or_permanent("the order to merge the job's files is invalid")
}

/// Does this node's part, unless another replica has done it. `spec` must refer to the copy.
pub(crate) async fn run(
    shared: &Arc<Shared>,
    spec: &LaunchSpec,
    order: &MergeOrder,
    chosen: Option<&ReplicaAccount>,
) -> Result<(), Failure> {
    let name = spec.submit_dir.as_deref().and_then(|path| Path::new(path).file_name());
    let Some(name) = name else { return Ok(()) };

    let lock = shared.locks.get(&spec.job_uid.0, &BTreeMap::new()).lock;
    let copy = FolderCopy {
        shared: Arc::clone(shared),
        job: spec.job_uid.clone(),
        name: name.into(),
        account: chosen.map(|chosen| chosen.account.clone()),
        claim: None,
        _lock: Some(lock.lock_owned().await),
    };
    let merge = Merge {
        copy: Arc::new(copy),
        fence: spec.fence,
        replica: Some(spec),
        gang: &order.nodes,
        checkpoints: order.checkpoints.as_ref(),
        allows_root: chosen.is_some_and(|chosen| chosen.allows_root),
        is_required: order.checkpoints.is_none() && order.nodes.len() > 1,
        is_restart: true,
    };

    let merging = async {
        merge.run(&order.task).await?;
        merge.check_members(&order.task).await
    };
    Box::pin(merging).await.map_err(|error| match error {
        Error::NoCheckpoints { .. } => Failure {
            cause: Some(StartFailure::CheckpointsNotHandedOver),
            ..Failure::transient(error.to_string())
        },
        Error::Impossible(_) => Failure::permanent(format!(
            "its ranks would start from different files, because {error}. Restart the agents with \
             `--cut-off-after 60s` and resume the job, or use `--workspace shared`"
        )),
        _ => Failure::transient(format!(
            "the files that the job has written cannot be copied to node {}: {error}",
            shared.config.node_name
        )),
    })
}

/// Returns what the node knows about the copy of a job's folder at `path`. Blocks.
pub(crate) fn copy_records(
    shared: &Arc<Shared>,
    job: &Uid,
    path: &Path,
) -> io::Result<CopyRecords> {
    let copy = FolderCopy::open(shared, job.clone(), path.file_name().unwrap_or_default().into());
    let mut records = copy.read_records()?;
    // The outputs of a finished job may have been moved here from the node that wrote them.
    if let Some(start) = copy.starts()?.last {
        records.history.node = start.node;
    }
    Ok(records)
}

impl Merge<'_> {
    async fn run(&self, task: &MergeTask) -> Result<(), Error> {
        let fence = self.fence;
        let starts = self.copy.blocking(FolderCopy::starts).await?;
        if starts.last_fence() == Some(fence) {
            return Ok(());
        }

        // Later readers need the account even if this start fails.
        if self.copy.shared.config.isolates_users && self.copy.claim.is_none() {
            let recording = self.copy.blocking(|copy| {
                rights::record_account(&copy.shared.data, &copy.job, copy.account.as_ref())
            });
            recording.await?;
        }

        let is_new_node = starts.last.is_none();
        let result = match task {
            MergeTask::Record => Ok(false),
            MergeTask::Receive(_) if !self.is_restart => Ok(false),
            MergeTask::Warn { reason, is_required } => {
                if *is_required {
                    self.fail_if_files_are_required(Error::Impossible(reason.clone())).await?;
                }
                // One warning is enough.
                if self.gang.first() == Some(&self.copy.shared.config.node_name) {
                    self.warn(reason).await;
                }
                Ok(false)
            }
            MergeTask::Collect { members, others } => self.collect(starts, members, others).await,
            MergeTask::Receive(first) => self.receive(starts, first).await,
        };
        if let (MergeTask::Receive(first), Some(claim), Ok(_)) = (task, &self.copy.claim, &result)
            && is_new_node
            && !claim.is_main
        {
            Box::pin(self.copy_earlier_files(claim, first)).await?;
        }
        let is_merged = match result {
            Err(error @ Error::NoRoom { are_logs: false, .. }) if self.is_required => {
                return Err(error);
            }
            // Another attempt would end alike, and the job may not need the files. Nothing has been
            // changed on this node, and if it is the first one, the others change nothing either.
            Err(error @ (Error::NotServed | Error::NoAnswer { .. } | Error::NoRoom { .. })) => {
                let node = &self.copy.shared.config.node_name;
                let reason = format!("node {node} cannot fetch them: {error}");
                self.fail_if_files_are_required(error).await?;
                self.warn(&reason).await;
                false
            }
            result => result?,
        };
        self.finish(is_merged).await
    }

    /// Records that the copy is ready for this start, which ends the wait of the other nodes.
    async fn finish(&self, is_merged: bool) -> Result<(), Error> {
        let fence = self.fence;
        let node = self.copy.shared.config.node_name.clone();
        let nodes = self.gang.to_vec();
        let last = Some(Start { fence, node, nodes, is_merged, taken_over: Vec::new() });
        let starts = Starts { unpacked: Some(fence), last };
        let has_other_copies = self.gang.len() > 1 || fence.attempt > Attempt(1);
        let finishing = self.copy.blocking(move |copy| {
            if has_other_copies && copy.claim.is_none() {
                // A full disk must not keep the job from starting, and from making room.
                let _ = copy.as_job(|root| std::fs::create_dir_all(root.join(DELETIONS_DIR)));
            }
            copy.write_starts(&starts)
        });
        Ok(finishing.await?)
    }

    /// Lets other nodes read the copy.
    async fn open_to_peers(&self, starts: Starts) -> io::Result<()> {
        let starts = Starts { unpacked: Some(self.fence), ..starts };
        let allows_root = self.allows_root;
        let opening = self.copy.blocking(move |copy| {
            if allows_root && let Some(account) = &copy.account {
                ownership::give(&copy.root(), account)?;
            }
            copy.write_starts(&starts)
        });
        opening.await
    }

    /// Gathers the files of all nodes. Returns whether there was any other copy.
    async fn collect(
        &self,
        starts: Starts,
        members: &[MergePeer],
        others: &[MergePeer],
    ) -> Result<bool, Error> {
        let fence = self.fence;
        // The first merge of a placement has already taken what earlier nodes have.
        let has_moved = starts.last_fence().is_none_or(|last| last.attempt != fence.attempt);
        let required = self.checkpoints.filter(|it| !it.required_nodes.is_empty());
        if let Some(checkpoints) = required {
            // The job may do without the other files, but not without these.
            self.bring_checkpoints(checkpoints, others).await?;
        }

        let mut found = self.ask_members(members).await?;
        if has_moved && !has_previous_gang(&self.last_starts(&starts, &found), fence) {
            if let (Some(checkpoints), None) = (self.checkpoints, required) {
                self.bring_checkpoints(checkpoints, others).await?;
            }
            found.extend(self.ask_others(others).await);
        }
        // The ranks that wrote the files decide a tie, not those of the new placement.
        found.sort_by_key(|(remote, inventory)| {
            inventory.last.as_ref()?.nodes.iter().position(|node| *node == remote.node)
        });

        let last_starts = self.last_starts(&starts, &found);
        let is_moved_claim = self.copy.is_moved_claim(starts.last.as_ref())
            || found.iter().any(|(_, inventory)| inventory.is_moved_claim);
        // A move has brought the files of the claim's former node, which has no record any more.
        let is_complete = is_moved_claim && lost_nodes(&last_starts).len() <= 1;
        if let Some(text) = loss_notice(&last_starts, &self.place(), self.checkpoints.is_some())
            && !is_complete
        {
            self.notify(text).await;
        }
        let is_joined = starts.last.as_ref().is_some_and(|start| !start.taken_over.is_empty());
        if found.is_empty() && !is_joined {
            return Ok(false);
        }

        self.open_to_peers(starts).await?;
        let mut own = self.copy.blocking(FolderCopy::inventory).await?;
        if let Some(checkpoints) = self.checkpoints {
            let others = found.iter_mut().map(|(_, inventory)| inventory);
            let mut inventories: Vec<_> = others.chain([&mut own]).collect();
            if !self.select_beside_checkpoints(checkpoints, &mut inventories).await {
                return Ok(false);
            }
        }

        let warning = own
            .warning
            .clone()
            .or_else(|| found.iter().find_map(|(_, other)| other.warning.clone()));
        if let Some(text) = warning {
            self.notify(text).await;
        }
        self.prefer_new_folder(&mut own, &mut found).await?;
        let mut copies = vec![&own.versions];
        copies.extend(found.iter().map(|(_, inventory)| &inventory.versions));
        let choices = versions::choose(&copies, self.gang);
        if latest_start(&last_starts).is_some_and(|start| start.nodes.len() > self.gang.len()) {
            self.warn_about_fewer_nodes(&choices).await;
        }

        let mut absorbed = own.absorbed.clone();
        for (remote, inventory) in &found {
            absorb(&mut absorbed, inventory.absorbed.clone());
            let generation = inventory.last.as_ref().map(|start| start.fence.generation);
            absorb(&mut absorbed, generation.map(|generation| (remote.node.clone(), generation)));
        }
        absorb(&mut absorbed, own.last.clone().map(|start| (start.node, start.fence.generation)));

        let mut sources = vec![None];
        sources.extend(found.into_iter().map(|(remote, _)| Some(remote)));
        self.update(&own, choices, &sources).await?;
        self.record_absorbed(absorbed).await?;
        Ok(true)
    }

    /// Leaves the module's folders out of the merge. Returns whether the rest is merged now.
    async fn select_beside_checkpoints(
        &self,
        checkpoints: &MergeCheckpoints,
        inventories: &mut [&mut Inventory],
    ) -> bool {
        let mut new_bytes = 0;
        let mut has_same_nodes = true;
        for Inventory { versions, last, .. } in inventories.iter_mut().map(|it| &mut **it) {
            versions.0.retain(|path, _| !checkpoints.folders.iter().any(|it| path.starts_with(it)));

            has_same_nodes &= last.as_ref().is_some_and(|start| start.nodes == self.gang);
            let last_fence = last.as_ref().map(|start| start.fence);
            for version in versions.0.values().filter(|version| version.fence == last_fence) {
                if let Kind::File { size } = version.kind {
                    new_bytes += size;
                }
            }
        }

        let is_too_slow = has_same_nodes && new_bytes > MAX_QUICK_MERGE_BYTES;
        if is_too_slow {
            let text = format!(
                "the {} that the job has written beside its checkpoints stay on the nodes that \
                 wrote them, so that it resumes without delay",
                human_size(new_bytes)
            );
            self.notify(text).await;
        }
        !is_too_slow
    }

    /// Returns the latest start of this node, and of each node that has answered.
    fn last_starts(
        &self,
        own: &Starts,
        found: &[(RemoteCopy, Inventory)],
    ) -> BTreeMap<String, Option<Start>> {
        let mut last_starts = BTreeMap::new();
        last_starts.insert(self.copy.shared.config.node_name.clone(), own.last.clone());
        for (remote, inventory) in found {
            last_starts.insert(remote.node.clone(), inventory.last.clone());
        }

        // Files that were moved to another node stand for the node that wrote them.
        let starts: Vec<Start> = last_starts.values().flatten().cloned().collect();
        for start in starts {
            for node in start.taken_over.iter().chain([&start.node]) {
                last_starts.entry(node.clone()).or_default().get_or_insert_with(|| start.clone());
            }
        }
        last_starts
    }

    /// Takes over the files of the gang's first node. Returns whether that node has merged them.
    async fn receive(&self, starts: Starts, first: &MergePeer) -> Result<bool, Error> {
        self.open_to_peers(starts).await?;
        let own = self.copy.blocking(FolderCopy::inventory).await?;

        self.report(format!("waiting for node {} to collect the job's files", first.node));
        let remote = RemoteCopy::new(&self.copy, first)?;
        let merged = remote.wait_for(Question::Merged(self.fence)).await?;
        if !merged.last.is_some_and(|start| start.is_merged) {
            self.fail_if_files_are_required(Error::NotMerged { node: remote.node }).await?;
            return Ok(false);
        }

        let absorbed = merged.absorbed;
        let Versions(merged) = merged.versions;
        let choices =
            merged.into_iter().map(|(path, version)| (path, Choice { version, source: 0 }));
        self.update(&own, choices.collect(), &[Some(remote)]).await?;
        self.record_absorbed(absorbed).await?;
        Ok(true)
    }

    /// Notes whose files this node now has, so that readers of the outputs can do without them.
    async fn record_absorbed(&self, absorbed: Absorbed) -> io::Result<()> {
        self.copy.blocking(move |copy| copy.write_absorbed(&absorbed)).await
    }

    /// Returns the inventories of the gang's other nodes, in their order.
    async fn ask_members(
        &self,
        members: &[MergePeer],
    ) -> Result<Vec<(RemoteCopy, Inventory)>, Error> {
        if !members.is_empty() {
            self.report("asking the other nodes for the job's files".to_owned());
        }
        let mut questions = JoinSet::new();
        for (index, member) in members.iter().enumerate() {
            let remote = RemoteCopy::new(&self.copy, member)?;
            let question = Question::MemberInventory(self.fence);
            questions.spawn(async move {
                let inventory = remote.wait_for(question).await;
                inventory.map(|inventory| (index, (remote, inventory)))
            });
        }

        let mut found = BTreeMap::new();
        while let Some(joined) = questions.join_next().await {
            let (index, answer) = joined.map_err(io::Error::from)??;
            found.insert(index, answer);
        }
        Ok(found.into_values().collect())
    }

    /// Returns the inventories of the nodes that the job has left, and that answer.
    async fn ask_others(&self, others: &[MergePeer]) -> Vec<(RemoteCopy, Inventory)> {
        let mut found = Vec::new();
        for batch in others.chunks(MAX_CONCURRENT_QUESTIONS) {
            self.report("looking for the job's files on the nodes that it has left".to_owned());
            let mut questions = JoinSet::new();
            for remote in batch.iter().filter_map(|peer| RemoteCopy::new(&self.copy, peer).ok()) {
                questions.spawn(async move {
                    let inventory = remote.inventory().await;
                    (remote, inventory)
                });
            }
            for (remote, inventory) in questions.join_all().await {
                match inventory {
                    Ok(Some(inventory)) => found.push((remote, inventory)),
                    Ok(None) => {}
                    Err(error) => debug!(%error, "a node outside a gang is left out of a merge"),
                }
            }
        }
        found.sort_by(|(left, _), (right, _)| left.node.cmp(&right.node));
        found
    }

    async fn warn(&self, reason: &str) {
        self.notify(format!(
            "the files that the job has written{} are not copied between its nodes, because \
             {reason}. Ranks that resume from these files may fail, or start from different \
             states; write checkpoints to a volume that all nodes share, or use muster.checkpoint()",
            self.in_claim()
        ))
        .await;
    }

    /// Names what is merged, for a message.
    fn place(&self) -> String {
        let claim = self.copy.claim.as_ref();
        claim.map_or_else(|| "its folder".to_owned(), |claim| format!("claim {}", claim.name))
    }

    /// Follows the names of files in a message. They are in the folder unless it says otherwise.
    fn in_claim(&self) -> String {
        let claim = self.copy.claim.as_ref();
        claim.map(|claim| format!(" in claim {}", claim.name)).unwrap_or_default()
    }

    async fn notify(&self, text: String) {
        if let Some(spec) = self.replica {
            self.copy.shared.notify((spec.id, spec.fence), text).await;
        }
    }

    fn report(&self, text: String) {
        if let Some(spec) = self.replica {
            self.copy.shared.replicas.report_progress((spec.id, spec.fence), text);
        }
    }
}

/// Whether all nodes of the generation before `fence` have answered, so that no other node has
/// later files.
fn has_previous_gang(last_starts: &BTreeMap<String, Option<Start>>, fence: Fence) -> bool {
    // A restore skips attempts, and repeats generations that may have run on any node.
    let is_previous = |start: &&Start| {
        start.fence.generation.next() == fence.generation
            && start.fence.attempt.next() >= fence.attempt
    };
    let Some(previous) = last_starts.values().flatten().find(is_previous) else { return false };
    previous.nodes.iter().all(|node| {
        let start = last_starts.get(node).and_then(Option::as_ref);
        start.is_some_and(|start| start.fence == previous.fence)
    })
}

fn latest_start(last_starts: &BTreeMap<String, Option<Start>>) -> Option<&Start> {
    last_starts.values().flatten().max_by_key(|start| start.fence)
}

/// Returns the nodes of the latest start from which there is no record.
fn lost_nodes(last_starts: &BTreeMap<String, Option<Start>>) -> Vec<&str> {
    let nodes = latest_start(last_starts).into_iter().flat_map(|latest| &latest.nodes);
    let is_lost = |node: &&str| last_starts.get(*node).is_none_or(Option::is_none);
    nodes.map(String::as_str).filter(is_lost).collect()
}

/// Says which nodes' files are missing, given the latest start of each node that has answered.
fn loss_notice(
    last_starts: &BTreeMap<String, Option<Start>>,
    place: &str,
    uses_module: bool,
) -> Option<String> {
    let Some(latest) = latest_start(last_starts) else {
        return Some(
            "no node with a record of the job's earlier starts can be reached, so all ranks may \
             start without the files that it has written"
                .to_owned(),
        );
    };

    let lost = lost_nodes(last_starts);
    if lost.is_empty() {
        return None;
    }
    let has_lost_first = latest.nodes.first().is_some_and(|first| first == lost[0]);
    let consequence = if uses_module {
        "The job resumes from the newest checkpoint of which the other nodes have all shards"
    } else {
        "All ranks start with the same remaining files, so a script with its own checkpoints goes \
         back to an earlier one, or finds none"
    };
    Some(format!(
        "what the job wrote in {place} on {} in generation {} cannot be reached{}. {consequence}",
        lost.join(", "),
        latest.fence.generation,
        if has_lost_first { ", including the files of rank 0" } else { "" }
    ))
}
