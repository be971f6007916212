//! What agents ask each other during a merge. The requests are names of trees in the `Blobs`
//! service.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use muster_blobs::{BlobChunk, BlobRequest, Chunks, Collection, Selection, Source};
use muster_disk::Durability;
use muster_folders::outputs::{DIGEST_TIMEOUT, SEARCH_TIMEOUT};
use muster_folders::tree::chunks::CHUNK_BYTES;
use muster_folders::tree::{self, Overlap, Staging};
use muster_model::{Fence, MergePeer, Uid};
use muster_outputs::versions::Versions;
use muster_service::Backoff;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use super::copy::{FolderCopy, Inventory};
use super::written_claims::gather;
use super::{Error, checkpoints, claims, files, mounted, mounted_runs};
use crate::directory::is_safe_component;
use crate::shared::Shared;

/// The start of the names of these requests.
pub const MERGE_REQUEST_PREFIX: &str = "merge:";
/// How long a node of the gang may be unreachable, as it is while its agent restarts.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Serialize, Deserialize)]
struct Request {
    job: Uid,
    /// The name of the copy.
    name: PathBuf,
    /// The claim whose directory is meant instead of the job's folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    claim: Option<String>,
    question: Question,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Question {
    /// The inventory, or `None` until the node has the folder that was sent for this start.
    MemberInventory(Fence),
    /// The inventory, or `None` if the node has no copy.
    AnyInventory,
    /// The merged files, or `None` until the node's copy is ready for this start.
    Merged(Fence),
    /// What a claim had before the job, or `None` until its directory is ready for this start.
    EarlierFiles(Fence),
    /// The inventory of a claim, or `None` unless this start was the last, and has ended.
    Ended(Fence),
    /// Asks the node of a claim to gather the job's files from the node with this name.
    Gather(String),
    /// Asks a node to finish the gathering of all jobs that have used its directory of the claim.
    GatherAll { namespace: String },
    /// Says that the node of a claim has gathered the job's files, except for these.
    Gathered(Vec<OsString>),
    /// The SHA-256 of each file.
    Digests(Vec<OsString>),
    /// A tree with the files, which are named by their positions. Its name changes with the
    /// encoding of trees, so that agents of other versions refuse each other.
    #[serde(rename = "Tree")]
    Files(Vec<OsString>),
    /// The files in these checkpoints of the module, or `None` if the node has no copy.
    Checkpoints(Vec<String>),
    /// An encoded `OutputsQuestion` of a job that mounts these outputs.
    Outputs(Vec<u8>),
    /// An encoded `FilesCall` of a job that reads a claim of this node.
    Claim(Vec<u8>),
    /// Where the files are that a run has written at a path in the user's folders.
    RunSource(Box<mounted_runs::Query>),
    /// An encoded `OutputsQuestion` about those files.
    RunOutputs(Box<mounted_runs::Query>, Vec<u8>),
}

/// This node's copies, as a source for other agents.
#[derive(Debug)]
pub(crate) struct CopySource(pub(crate) Arc<Shared>);

#[tonic::async_trait]
impl Source for CopySource {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let Some(Request { job, name, claim, question }) = parse(&request.selection) else {
            return Err(Status::invalid_argument(tree::Error::OtherVersion.to_string()));
        };
        let refusal = |error: io::Error| Status::failed_precondition(error.to_string());
        let question = match question {
            Question::Claim(call) => return Ok(claims::answer_agent(Arc::clone(&self.0), call)),
            Question::RunSource(query) => return Ok(query.send_source(Arc::clone(&self.0), job)),
            Question::RunOutputs(query, question) => {
                return Ok(query.send_outputs(Arc::clone(&self.0), job, question));
            }
            Question::GatherAll { namespace } => {
                let claim = claim.ok_or_else(|| Status::invalid_argument("name a claim"))?;
                Box::pin(gather::all(&self.0, &namespace, &claim)).await;
                return Ok(json_chunks(b"null"));
            }
            about_copy => about_copy,
        };
        let copy = match claim {
            None => FolderCopy::open(&self.0, job, name),
            Some(claim) => {
                let shared = Arc::clone(&self.0);
                let opening = spawn_blocking(move || FolderCopy::open_claim(&shared, job, &claim));
                let copy = opening.await.map_err(io::Error::from).flatten().map_err(refusal)?;
                // The job has not been prepared here yet.
                let Some(copy) = copy else { return Ok(json_chunks(b"null")) };
                copy
            }
        };
        let copy = Arc::new(copy);

        if let Question::Files(paths) = question {
            return Ok(tree::send(move |sender| {
                let paths = paths.iter().map(Path::new);
                copy.as_job(|root| sender.write_files(File::open(root)?.as_fd(), paths))
            }));
        }

        if let (Question::Gather(node), Some(claim)) = (&question, &copy.claim) {
            let gathering = gather::from_node(&self.0, &copy.job, &claim.name, node, None);
            Box::pin(gathering).await.map_err(|error| Status::aborted(error.to_string()))?;
            return Ok(json_chunks(b"null"));
        }

        if let Question::Outputs(question) = question {
            return Ok(mounted::answer(copy, question));
        }

        let json = copy.blocking(move |copy| answer(copy, &question)).await;
        Ok(json_chunks(&json.map_err(refusal)?))
    }
}

fn json_chunks(json: &[u8]) -> Chunks {
    let mut chunks: Vec<Result<BlobChunk, Status>> = Vec::new();
    for data in json.chunks(CHUNK_BYTES) {
        chunks.push(Ok(BlobChunk { data: Bytes::copy_from_slice(data), ..BlobChunk::default() }));
    }
    Box::pin(tokio_stream::iter(chunks))
}

fn parse(selection: &Selection) -> Option<Request> {
    let Selection::Name(name) = selection else { return None };
    let request: Request = serde_json::from_str(name.strip_prefix(MERGE_REQUEST_PREFIX)?).ok()?;
    let is_name = |claim: &String| !claim.starts_with('.') && !claim.contains('/');
    let is_safe = is_safe_component(&request.job.0) && request.claim.as_ref().is_none_or(is_name);
    is_safe.then_some(request)
}

/// Returns the answer as JSON. Blocks.
fn answer(copy: &FolderCopy, question: &Question) -> io::Result<Vec<u8>> {
    let starts = copy.starts()?;
    let inventory = match question {
        Question::Digests(paths) => return Ok(serde_json::to_vec(&copy.digests(paths)?)?),
        Question::Checkpoints(kept) if copy.exists() => {
            let versions = copy.as_job(|root| checkpoints::scan(root, kept))?;
            Some(Inventory { versions, ..Inventory::default() })
        }
        Question::MemberInventory(fence) if starts.unpacked == Some(*fence) => {
            Some(copy.inventory()?)
        }
        Question::EarlierFiles(fence) if starts.last_fence() == Some(*fence) => {
            let versions = match &copy.claim {
                Some(claim) if copy.exists() => claim.scan_earlier(&copy.records())?.0,
                _ => Versions::default(),
            };
            let is_main = copy.claim.as_ref().is_some_and(|claim| claim.is_main);
            Some(Inventory { versions, is_main, ..Inventory::default() })
        }
        Question::Ended(fence) if gather::ended_start(copy)? == Some(*fence) => {
            Some(copy.inventory()?)
        }
        Question::Gathered(others) => {
            gather::note_gathered(copy, others)?;
            None
        }
        Question::AnyInventory if copy.exists() => Some(copy.inventory()?),
        Question::Merged(fence) if starts.last_fence() == Some(*fence) => {
            let mut versions = copy.merged()?;
            if copy.claim.is_some() {
                copy.as_job(|root| {
                    versions.0.retain(|path, version| !files::has_vanished(root, path, version));
                    Ok(())
                })?;
            }
            let absorbed = copy.absorbed()?;
            Some(Inventory { last: starts.last, versions, absorbed, ..Inventory::default() })
        }
        _ => None,
    };
    Ok(serde_json::to_vec(&inventory)?)
}

/// Another node's copy.
#[derive(Debug, Clone)]
pub(super) struct RemoteCopy {
    pub(super) node: String,
    source: Arc<dyn Source>,
    job: Uid,
    name: PathBuf,
    pub(super) claim: Option<String>,
}

impl RemoteCopy {
    pub(super) fn new(own: &FolderCopy, peer: &MergePeer) -> Result<Self, Error> {
        let source = own.shared.sources.peer(&peer.address).ok_or(Error::NotServed)?;
        let claim = own.claim.as_ref().map(|claim| claim.name.clone());
        Ok(Self {
            claim,
            ..Self::of_job(peer.node.clone(), source, own.job.clone(), own.name.clone())
        })
    }

    /// Reads the copy of another job through any source, which may be this node's own.
    pub(super) fn of_job(node: String, source: Arc<dyn Source>, job: Uid, name: PathBuf) -> Self {
        Self { node, source, job, name, claim: None }
    }

    /// Repeats a question until the node has an answer. The coordinator stops the replica if the
    /// node is lost meanwhile.
    pub(super) async fn wait_for(&self, question: Question) -> Result<Inventory, Error> {
        let mut backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));
        let mut last_answer = Instant::now();
        loop {
            match self.ask::<Option<Inventory>>(question.clone(), SEARCH_TIMEOUT).await {
                Ok(Some(inventory)) => return Ok(inventory),
                Ok(None) => last_answer = Instant::now(),
                Err(tree::Error::Transfer(status)) if status.code() == Code::NotFound => {
                    return Err(Error::NotServed);
                }
                Err(_) if last_answer.elapsed() < UNREACHABLE_TIMEOUT => {}
                Err(error) => {
                    let node = self.node.clone();
                    return Err(Error::NoAnswer { node, source: Box::new(error) });
                }
            }
            backoff.wait().await;
        }
    }

    /// Returns the inventory of a node outside the gang, if it has a copy.
    pub(super) async fn inventory(&self) -> Result<Option<Inventory>, Error> {
        self.ask(Question::AnyInventory, SEARCH_TIMEOUT).await.map_err(|error| self.failure(error))
    }

    /// Returns the files in checkpoints of the module, if the node has a copy.
    pub(super) async fn checkpoints(&self, kept: Vec<String>) -> Result<Option<Inventory>, Error> {
        let answer = self.ask(Question::Checkpoints(kept), SEARCH_TIMEOUT).await;
        answer.map_err(|error| self.failure(error))
    }

    pub(super) async fn digests(&self, paths: Vec<OsString>) -> Result<Vec<String>, Error> {
        let answer = self.ask(Question::Digests(paths), DIGEST_TIMEOUT).await;
        answer.map_err(|error| self.failure(error))
    }

    /// Fetches files into the new directory `target`, where they are named by their positions.
    pub(super) async fn fetch(&self, paths: Vec<OsString>, target: PathBuf) -> Result<(), Error> {
        let staging = spawn_blocking(move || Staging::new(&target, Overlap::Last)).await;
        let staging = staging.map_err(io::Error::from)?.map_err(|error| self.failure(error))?;

        let chunks = self.get(Question::Files(paths), tree::STALL_TIMEOUT).await;
        let chunks = chunks.map_err(|error| self.failure(error))?;
        let staging = staging.receive(chunks).await.map_err(|error| self.failure(error))?;

        // A file that a power cut has torn would count as a later write of this node.
        let committed = spawn_blocking(move || staging.commit(Durability::Synced)).await;
        committed.map_err(io::Error::from)?.map_err(|error| self.failure(error))?;
        Ok(())
    }

    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        question: Question,
        limit: Duration,
    ) -> Result<T, tree::Error> {
        let mut chunks = self.get(question, limit).await?;
        let mut json = Vec::new();
        loop {
            let next = timeout(tree::STALL_TIMEOUT, chunks.next()).await;
            let Some(chunk) = next.map_err(|_| tree::Error::Stalled)? else { break };
            json.extend_from_slice(&chunk?.data);
        }
        serde_json::from_slice(&json).map_err(|_| tree::Error::Incomplete)
    }

    pub(super) async fn get(
        &self,
        question: Question,
        limit: Duration,
    ) -> Result<Chunks, tree::Error> {
        let Self { job, name, claim, .. } = self.clone();
        let request = Request { job, name, claim, question };
        let json = serde_json::to_string(&request)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let selection = Selection::Name(format!("{MERGE_REQUEST_PREFIX}{json}"));
        let request = BlobRequest { collection: Collection::Tree, selection, offset: 0 };
        let response = timeout(limit, self.source.get(request)).await;
        Ok(response.map_err(|_| tree::Error::Stalled)??)
    }

    pub(super) fn failure(&self, source: tree::Error) -> Error {
        Error::Transfer { node: self.node.clone(), source: Box::new(source) }
    }
}
