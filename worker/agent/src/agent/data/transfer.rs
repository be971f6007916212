//! Takes over a claim, a home, or the outputs or logs of a job from another node.
//!
//! The files arrive in a directory that no job can reach. They get their place by a rename, once
//! they have been verified and are on the disk.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use muster_blobs::{BlobRequest, Chunks, Source};
use muster_disk::{Durability, rename_new};
use muster_files::{LIST_FILE, MovedOutputs};
use muster_folders::tree::{self, Sender};
use muster_model::annotations::SHARED_CLAIMS;
use muster_model::data::DataKind;
use muster_model::{NAMESPACE_IDS, Uid};
use muster_privileges::Account;
use muster_proto::v1 as wire;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use parking_lot::Mutex;
use rustix::fs::CWD;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio_stream::StreamExt as _;
use tonic::Status;

use super::{Layout, NodeData, checked, kind_of, open_directory, path_in};
use crate::agent::blobs::other_agent;
use crate::agent::trees::{TreeName, fetch_tree};
use crate::runtime::Runtime;

const TRANSFER: TaskKind =
    TaskKind { name: "move-data", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// A transfer that the coordinator has not asked about for this long has been given up.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(30);
const ARRIVALS_PREFIX: &str = ".arriving-";
/// The file in a job's folder in which its account travels.
const ACCOUNT_FILE: &str = "account";

/// Names a directory in a request of another agent. The fields are those of [`wire::DataName`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::agent) struct DataTree {
    kind: String,
    namespace: String,
    name: String,
}

/// The running and recent transfers, by their move and their data.
#[derive(Debug, Default)]
pub(super) struct Transfers(Mutex<BTreeMap<(u64, DataTree), Arc<Transfer>>>);

#[derive(Debug)]
struct Transfer {
    copied: AtomicU64,
    asked: Mutex<Instant>,
    result: Mutex<Option<Result<(), String>>>,
}

#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error(transparent)]
    Tree(#[from] tree::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the coordinator has stopped asking for it")]
    Abandoned,
}

impl Transfer {
    async fn abandoned(&self) {
        loop {
            let deadline = *self.asked.lock() + ABANDON_TIMEOUT;
            if deadline <= Instant::now() {
                return;
            }
            tokio::time::sleep_until(deadline.into()).await;
        }
    }
}

/// A source whose bytes count as the progress of a transfer.
#[derive(Debug)]
struct Counted {
    source: Arc<dyn Source>,
    transfer: Arc<Transfer>,
}

#[tonic::async_trait]
impl Source for Counted {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let transfer = Arc::clone(&self.transfer);
        Ok(Box::pin(self.source.get(request).await?.map(move |chunk| {
            let length = chunk.as_ref().map_or(0, |chunk| chunk.data.len());
            transfer.copied.fetch_add(length as u64, Ordering::Relaxed);
            chunk
        })))
    }
}

impl NodeData {
    /// Starts a transfer unless it is known, and returns its state.
    pub(in crate::agent) fn transfer(
        self: &Arc<Self>,
        request: wire::DataTransfer,
        runtime: &Arc<dyn Runtime>,
        tasks: &Tasks,
    ) -> wire::DataTransferState {
        let tree = DataTree::from(request.data.clone().unwrap_or_default());
        let mut transfers = self.transfers.0.lock();
        let transfer = transfers.entry((request.id, tree.clone())).or_insert_with(|| {
            let transfer = Arc::new(Transfer {
                copied: AtomicU64::new(0),
                asked: Mutex::new(Instant::now()),
                result: Mutex::new(None),
            });
            let data = Arc::clone(self);
            let running = Arc::clone(&transfer);
            let runtime = Arc::clone(runtime);
            tasks.spawn(TRANSFER, async move {
                let result = data.receive(request, tree, &running, runtime).await;
                *running.result.lock() = Some(result.map_err(|error| error.to_string()));
                Ok::<(), Infallible>(())
            });
            transfer
        });

        *transfer.asked.lock() = Instant::now();
        let result = transfer.result.lock().clone();
        wire::DataTransferState {
            copied: transfer.copied.load(Ordering::Relaxed),
            is_done: result == Some(Ok(())),
            error: result.and_then(Result::err),
        }
    }

    /// Forgets old transfers, and moves what they or a killed agent have left to the trash.
    pub(super) fn discard_abandoned_transfers(&self) {
        let mut transfers = self.transfers.0.lock();
        transfers.retain(|_, transfer| {
            transfer.result.lock().is_none() || transfer.asked.lock().elapsed() < ABANDON_TIMEOUT
        });
        let is_merging = self.merges.prune();
        if is_merging || transfers.values().any(|transfer| transfer.result.lock().is_none()) {
            return;
        }
        for kind in [DataKind::Claim, DataKind::Home] {
            let arrivals = self.layout.arrivals(kind);
            if arrivals.exists() {
                // The next inventory tries again.
                let _ = self.layout.trash(kind).take(&arrivals);
            }
        }
    }

    async fn receive(
        self: Arc<Self>,
        request: wire::DataTransfer,
        tree: DataTree,
        transfer: &Arc<Transfer>,
        runtime: Arc<dyn Runtime>,
    ) -> Result<(), TransferError> {
        let kind = kind_of(&tree.kind)?;
        let name = format!("{}-{}-{}", request.id, tree.namespace, checked(&tree.name)?);
        let arrival = self.layout.create_arrival(kind, checked(&name)?).await?;

        let source = other_agent(&request.source_address, &self.credentials);
        let sources: [Arc<dyn Source>; 1] =
            [Arc::new(Counted { source: Arc::clone(&source), transfer: Arc::clone(transfer) })];
        let parts = if kind == DataKind::Outputs { &[kind, DataKind::Logs][..] } else { &[kind] };
        let fetch = async {
            if kind == DataKind::Claim {
                let node = &request.source_node;
                muster_files::gather_before_move(node, source, &tree.namespace, &tree.name).await;
            }
            for part in parts {
                let name = TreeName::Data(DataTree { kind: part.to_string(), ..tree.clone() });
                let target = arrival.join(part.as_str());
                fetch_tree(&sources, &name, &target, Durability::Synced).await?;
            }
            Ok(())
        };
        let fetched = tokio::select! {
            fetched = fetch => fetched,
            () = transfer.abandoned() => Err(TransferError::Abandoned),
        };

        let finish = move || {
            let place = || {
                if kind == DataKind::Outputs {
                    return self.layout.join_outputs(&arrival, &tree.name, &request, &*runtime);
                }
                if kind == DataKind::Logs {
                    self.layout.place_logs_and_account(&arrival, &tree.name)?;
                    return muster_disk::sync_file_system(self.layout.data());
                }
                self.layout.place(&arrival, &tree, &request)
            };
            let placed = fetched.and_then(|()| Ok(place()?));
            if let Ok(parent) = self.layout.parent(kind, &tree.namespace) {
                self.sizes.forget(&parent.join(&tree.name));
            }
            // What cannot be deleted now goes to the trash later.
            let _ = muster_disk::remove_tree(&arrival);
            placed
        };
        spawn_blocking(finish).await.map_err(io::Error::other)?
    }

    /// Sends a directory to another agent. Blocks.
    pub(in crate::agent) fn send(&self, tree: &DataTree, sender: &mut Sender) -> io::Result<()> {
        let kind = kind_of(&tree.kind)?;
        let name = checked(&tree.name)?;
        let parent = open_directory(CWD, &self.layout.parent(kind, &tree.namespace)?)?;
        let directory = open_directory(&parent, Path::new(name))?;

        let account = self.layout.account_of(name);
        if matches!(kind, DataKind::Outputs | DataKind::Logs) {
            // Whatever has that name may be a link, or the job's own file.
            let copy = path_in(&directory, ACCOUNT_FILE);
            muster_disk::remove_tree(&copy)?;
            if account.exists() {
                let mut copy =
                    File::options().write(true).create_new(true).mode(0o600).open(copy)?;
                io::copy(&mut File::open(account)?, &mut copy)?;
            }
        }
        if kind == DataKind::Outputs
            && let Some(folder) = muster_disk::read_text_optional(&path_in(&directory, "name"))?
            && let Some(list) = (self.layout.find_list)(&folder)
        {
            fs::write(path_in(&directory, LIST_FILE), list.encode())?;
        }
        if kind == DataKind::Claim {
            self.layout.check_target_is_elsewhere(tree)?;
        }
        sender.write(directory.as_fd())
    }
}

impl Layout {
    /// The directory in which transfers arrive. Nodes may share the directory of claims.
    pub(super) fn arrivals(&self, kind: DataKind) -> PathBuf {
        self.root(kind).join(format!("{ARRIVALS_PREFIX}{}", self.node))
    }

    /// Creates a private directory in [`Self::arrivals`], and returns its path.
    pub(super) async fn create_arrival(&self, kind: DataKind, name: &str) -> io::Result<PathBuf> {
        let path = self.arrivals(kind).join(name);
        spawn_blocking(move || muster_disk::create_private_dir(&path).map(|()| path)).await?
    }

    /// Refuses to send a claim to a node that has the same directory of claims, which the
    /// coordinator cannot always tell. Deleting the source would then delete the copy too.
    pub(super) fn check_target_is_elsewhere(&self, tree: &DataTree) -> io::Result<()> {
        let wanted = format!("{}-{}", tree.namespace, tree.name);
        let is_this_claim = |entry: fs::DirEntry| {
            let name = entry.file_name();
            name.to_string_lossy().split_once('-').is_some_and(|(_, claim)| claim == wanted)
        };
        for entry in fs::read_dir(&self.claims)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if let Some(node) = name.strip_prefix(ARRIVALS_PREFIX)
                && node != self.node
                && fs::read_dir(entry.path())?.flatten().any(is_this_claim)
            {
                return Err(io::Error::other(format!(
                    "nodes {} and {node} have the same directory of claims; set the label \
                     {SHARED_CLAIMS}=true on both",
                    self.node
                )));
            }
        }
        Ok(())
    }

    /// Moves a claim or a home that has arrived to its place. It never replaces other files.
    pub(super) fn place(
        &self,
        arrival: &Path,
        tree: &DataTree,
        request: &wire::DataTransfer,
    ) -> io::Result<()> {
        let kind = kind_of(&tree.kind)?;
        let parent = self.create_parent(kind, &tree.namespace, request.group)?;
        let files = arrival.join(kind.as_str());
        let target = path_in(&parent, &tree.name);

        let placed = if request.may_nest && target.exists() {
            nest(&files, &open_directory(&parent, Path::new(&tree.name))?, &request.source_node)
        } else {
            fs::rename(&files, &target)
        };
        match placed {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Err(self.occupied()),
            placed => placed.and_then(|()| Ok(rustix::fs::syncfs(&parent)?)),
        }
    }

    fn occupied(&self) -> io::Error {
        io::Error::other(format!("node {} has its own files under that name", self.node))
    }

    pub(super) fn create_parent(
        &self,
        kind: DataKind,
        namespace: &str,
        group: Option<u32>,
    ) -> io::Result<File> {
        let path = self.parent(kind, namespace)?;
        let group = group.filter(|id| NAMESPACE_IDS.contains(id));
        let group = if kind == DataKind::Claim && self.isolates_users { group } else { None };
        if !path.exists() {
            DirBuilder::new().mode(0o700).create(&path)?;
            if group.is_some() {
                lchown(&path, None, group)?;
                fs::set_permissions(&path, Permissions::from_mode(0o2770))?;
            }
        }

        let parent = open_directory(CWD, &path)?;
        let found = parent.metadata()?.gid();
        if group.is_some_and(|group| group != found && NAMESPACE_IDS.contains(&found)) {
            return Err(io::Error::other(format!(
                "{} on node {} belongs to a deleted namespace of that name; rename it",
                path.display(),
                self.node
            )));
        }
        Ok(parent)
    }

    /// Adds the outputs of a job that have arrived to those that this node has, if any.
    fn join_outputs(
        &self,
        arrival: &Path,
        job: &str,
        request: &wire::DataTransfer,
        runtime: &dyn Runtime,
    ) -> io::Result<()> {
        if !request.may_nest && self.parent(DataKind::Outputs, "")?.join(job).exists() {
            return Err(self.occupied());
        }
        self.place_logs_and_account(arrival, job)?;
        runtime.take_over(&MovedOutputs {
            job: &Uid(job.to_owned()),
            directory: &arrival.join(DataKind::Outputs.as_str()),
            node: checked(&request.source_node)?,
            submit_dir: request.submit_dir.as_deref(),
        })?;
        muster_disk::sync_file_system(self.data())
    }

    fn place_logs_and_account(&self, arrival: &Path, job: &str) -> io::Result<()> {
        let target = self.account_of(job);
        let mut account = arrival.join(DataKind::Outputs.as_str()).join(ACCOUNT_FILE);
        let mut is_usable = account.exists();
        if !arrival.join(DataKind::Outputs.as_str()).exists() {
            // The account reads the copies of a run in place, and also this node's folder of that
            // path. Another node's leave to run as root does not hold here.
            account = arrival.join(DataKind::Logs.as_str()).join(ACCOUNT_FILE);
            let sent =
                muster_shim::record::read::<Account>(&account.with_file_name(""), ACCOUNT_FILE);
            is_usable = !target.exists() && matches!(sent, Ok(Some(sent)) if sent.uid != 0);
        }
        if is_usable && !self.active_jobs()?.contains(job) {
            muster_disk::create_private_dir(&target.with_file_name(""))?;
            fs::rename(account, target)?;
        }

        let logs = arrival.join(DataKind::Logs.as_str());
        let own_logs = self.parent(DataKind::Logs, "")?.join(job);
        if !own_logs.exists() {
            return fs::rename(logs, own_logs);
        }
        for entry in fs::read_dir(logs)? {
            let entry = entry?;
            match rename_new(&entry.path(), &own_logs.join(entry.file_name())) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                renamed => renamed?,
            }
        }
        Ok(())
    }
}

/// Moves `files` to a new subdirectory that is named after the node which they came from.
fn nest(files: &Path, directory: &File, node: &str) -> io::Result<()> {
    let first = format!("moved-from-{}", checked(node)?);
    let further = (2..100).map(|number| format!("{first}-{number}"));
    for name in std::iter::once(first.clone()).chain(further) {
        match rename_new(files, &path_in(directory, &name)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            renamed => return renamed,
        }
    }
    Err(ErrorKind::DirectoryNotEmpty.into())
}

impl From<wire::DataName> for DataTree {
    fn from(wire::DataName { kind, namespace, name }: wire::DataName) -> Self {
        Self { kind, namespace, name }
    }
}
