//! Gathers the outputs of another job from its nodes, for a replica that mounts them.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use muster_blobs::{BlobChunk, Chunks, Source};
use muster_disk::{FileSystem, human_size};
use muster_folders::outputs::{
    self, Answer, Download, Holder, JobNodes, Listing, Node, Rivals, Workspace,
};
use muster_folders::tree::chunks::write_stream;
use muster_model::{OutputsPeer, OutputsSource};
use muster_models::TaskError;
use muster_outputs::Output;
use muster_outputs::versions::Kind;
use muster_proto::v1 as wire;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::runtime::Handle;
use tonic::Status;

use super::copy::FolderCopy;
use super::peers::{CopySource, Question, RemoteCopy};
use crate::shared::Shared;

/// How long a node may take to accept a question. The reader limits the time for its answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Why the outputs of a job were not gathered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("its job has been deleted, or has not run on a node that is still in the cluster")]
    NoNodes,
    #[error("it needs {}, and the node's disk has {} to spare", human_size(*.needed), human_size(*.spare))]
    NoRoom { needed: u64, spare: u64 },
    #[error(transparent)]
    Outputs(#[from] outputs::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<Error> for TaskError {
    fn from(error: Error) -> Self {
        match error {
            Error::NoNodes | Error::Outputs(outputs::Error::NotFound(_)) => {
                Self::Permanent(error.to_string())
            }
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// Waits for a transfer, unless no replica needs it any more. Blocks.
pub(crate) fn block_on<T>(
    transfer: impl Future<Output = Result<T, Error>>,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<T, TaskError> {
    let transfer = Box::pin(transfer);
    let cancelled = async {
        while !is_cancelled() {
            tokio::time::sleep(CANCEL_CHECK_INTERVAL).await;
        }
    };
    Handle::current().block_on(async {
        tokio::select! {
            result = transfer => result.map_err(TaskError::from),
            () = cancelled => Err(TaskError::Cancelled),
        }
    })
}

/// Copies `path`, which is relative to the parent of a job's copies, into the empty directory
/// `folder`. A single file keeps its name there. Returns warnings.
pub(crate) async fn gather(
    shared: &Arc<Shared>,
    source: &OutputsSource,
    path: &str,
    folder: &Path,
) -> Result<Vec<String>, Error> {
    if source.nodes.is_empty() {
        return Err(Error::NoNodes);
    }
    let (name, inside) = path.split_once('/').unwrap_or((path, "."));
    let inside: PathBuf = Path::new(".").join(inside).components().collect();
    let inside = inside.strip_prefix(".").ok().filter(|rest| !rest.is_empty()).unwrap_or(&inside);

    let nodes = source.nodes.iter().map(|peer| node(shared, source, name, peer)).collect();
    let job = JobNodes {
        nodes,
        has_copies: true,
        removed_nodes: source.removed_nodes,
        max_entries: outputs::MAX_ENTRIES_PER_NODE * source.nodes.len(),
    };
    let listing = job.list_path(inside).await?;
    listing.require_complete()?;
    download(listing, inside, folder, drop).await
}

/// Copies the listing of the path `inside` into the empty directory `folder`. `progress` gets
/// texts such as `1 MiB of 2 GiB`. Returns warnings.
pub(super) async fn download(
    listing: Listing,
    inside: &Path,
    folder: &Path,
    progress: impl Fn(String) + Send + Sync + 'static,
) -> Result<Vec<String>, Error> {
    let needed = listing.outputs.iter().map(Output::size).sum();
    let spare = FileSystem::of(folder)?.spare();
    if needed > spare {
        return Err(Error::NoRoom { needed, spare });
    }

    let is_directory = listing.outputs.first().is_some_and(|top| top.kind == Kind::Directory);
    let to = match inside.file_name() {
        Some(name) if !is_directory => folder.join(name),
        _ => folder.to_owned(),
    };
    let mut warnings = listing.warnings();
    warnings.extend(listing.submitted_warning());

    let counted = Mutex::new((0, Instant::now()));
    let on_bytes = Arc::new(move |bytes| {
        let (done, shown_at) = &mut *counted.lock();
        *done += bytes as u64;
        if shown_at.elapsed() >= PROGRESS_INTERVAL {
            *shown_at = Instant::now();
            progress(format!("{} of {}", human_size(*done), human_size(needed)));
        }
    });
    let download = Download { to, rivals: Rivals::Skip, on_bytes };
    let downloaded = download.run(listing).await?;
    if !downloaded.gaps.is_empty() {
        return Err(outputs::Error::Incomplete(downloaded.gaps).into());
    }

    if !downloaded.contested.is_empty() {
        let names = crate::names::some_names(&downloaded.contested);
        warnings.push(format!(
            "several nodes have different versions of {names}, and the first rank's is mounted"
        ));
    }
    Ok(warnings)
}

fn node(shared: &Arc<Shared>, source: &OutputsSource, name: &str, peer: &OutputsPeer) -> Node {
    let copy = agent_of(shared, &peer.node, peer.address.as_deref())
        .map(|agent| RemoteCopy::of_job(peer.node.clone(), agent, source.job.clone(), name.into()));

    let record = wire::OutputsNode {
        name: peer.node.clone(),
        replica: peer.replica.clone(),
        generation: peer.generation.0,
        must_have_copy: true,
    };
    Node { record, holder: Arc::new(Peer { copy, claim: None }) }
}

/// Returns the agent of a node, which may be this one. `None` if it cannot be asked.
pub(super) fn agent_of(
    shared: &Arc<Shared>,
    node: &str,
    address: Option<&str>,
) -> Option<Arc<dyn Source>> {
    if node == shared.config.node_name {
        Some(Arc::new(CopySource(Arc::clone(shared))))
    } else {
        shared.sources.peer(address?)
    }
}

/// A node with the outputs of a job, or with a claim.
pub(super) struct Peer {
    /// `None` if the node cannot be asked.
    pub(super) copy: Option<RemoteCopy>,
    pub(super) claim: Option<wire::ClaimWanted>,
}

impl Holder for Peer {
    fn ask(&self, question: wire::OutputsQuestion) -> Answer {
        let question = match self.claim.clone() {
            None => Question::Outputs(question.encode_to_vec()),
            claim => {
                let call = wire::FilesCall { claim, outputs: Some(question), ..Default::default() };
                Question::Claim(call.encode_to_vec())
            }
        };
        ask(self.copy.clone(), question)
    }
}

/// Asks a node a question about outputs.
pub(super) fn ask(copy: Option<RemoteCopy>, question: Question) -> Answer {
    let opening = async move {
        let copy =
            copy.ok_or_else(|| io::Error::other("its agent is unreachable, or serves no files"))?;
        let chunks = copy.get(question, CONNECT_TIMEOUT);
        let chunks = chunks.await.map_err(io::Error::other)?;
        let failed = |status: Status| io::Error::other(status.message().to_owned());
        Ok::<_, io::Error>(chunks.map_ok(|chunk| chunk.data).map_err(failed))
    };
    stream::once(opening).try_flatten().boxed()
}

/// Answers the encoded question of a node that gathers the outputs in a copy.
pub(super) fn answer(copy: Arc<FolderCopy>, question: Vec<u8>) -> Chunks {
    stream_answer(move |mut output| write_answer(&copy, &question, &mut output))
}

/// Sends what a blocking function writes to another node.
pub(super) fn stream_answer(
    write: impl FnOnce(&mut (dyn Write + Send)) -> io::Result<()> + Send + 'static,
) -> Chunks {
    let message = |data: Vec<u8>| Ok(BlobChunk { data: data.into(), ..BlobChunk::default() });
    Box::pin(write_stream(message, move |mut output| {
        write(&mut output).map_err(|error| Status::failed_precondition(error.to_string()))
    }))
}

/// Blocks.
fn write_answer(
    copy: &FolderCopy,
    question: &[u8],
    output: &mut (impl Write + Send),
) -> io::Result<()> {
    let question = wire::OutputsQuestion::decode(question)?;
    if !copy.exists() {
        let nowhere = Workspace { folder: "/dev/null".into(), copy: None, tmp: None };
        return outputs::answer(&nowhere, question, output);
    }

    let folder = copy.root().join(copy.name.file_name().unwrap_or_default());
    let records = super::copy_records(&copy.shared, &copy.job, &folder)?;
    let workspace = Workspace { folder, copy: Some(records), tmp: None };
    copy.as_job(|_| outputs::answer(&workspace, question, output))
}
