//! The `GetFiles` and `GetParentFolder` calls: stream files that ranks have written from their node
//! to a client, or to the node of a trial that continues from them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use muster_apiserver::{Caller, audit, caller, require_own_account, status_of, with_code};
use muster_driver::Driver;
use muster_folders::outputs::read_all;
use muster_folders::tree;
use muster_model::{AccessRole, ErrorCode, JobId, NodeId, Rank, Release, ReplicaId, Uid};
use muster_proto::v1 as wire;
use muster_sessions::AgentCalls;
use muster_state::State;
use tokio_stream::Stream;
use tonic::{Code, Request, Status};

use super::api::ApiContext;
use super::apply::namespace;

/// The chunks of a tree, or of another answer about files.
pub(crate) type Chunks =
    std::pin::Pin<Box<dyn Stream<Item = Result<wire::FilesPiece, Status>> + Send + 'static>>;

/// Starts streaming files from the working directory of a running or finished replica.
pub(super) async fn files(
    context: &ApiContext,
    request: Request<wire::GetFilesRequest>,
) -> Result<Chunks, Status> {
    let caller = caller(&request)?;
    let wire::GetFilesRequest { kind, namespace: job_namespace, name, replica, path } =
        request.into_inner();
    let scope = namespace(&job_namespace)?;
    audit::object("jobs", scope.as_str(), &name);
    caller.require(AccessRole::Editor, Some(&scope), "read files of jobs")?;

    let (id, _) = context.find(&kind, &job_namespace, &name).await?;
    let path = PathBuf::from(OsStr::from_bytes(&path.ok_or_else(outdated_client)?));
    let text = path.display().to_string();
    let wanted = replica.clone();
    let location = context.read(move |state| {
        let job = state.job(id)?;
        let rank = super::programs::find_rank(job, &wanted)?;
        let source = FileSource::of(state, id, rank, &path)?;
        Some((require_own_account(&caller, job), source))
    });

    let Some((permission, FileSource { node, request })) = location.await? else {
        let message = format!("job {name} has no replica {replica:?}");
        return Err(with_code(Code::NotFound, ErrorCode::NOT_FOUND, message));
    };

    permission?;
    let check = |state: &State| state.check_without_list(state.job(id)?, &name, &text).err();
    if let Some(refusal) = context.read(check).await? {
        return Err(with_code(Code::NotFound, ErrorCode::NOT_FOUND, refusal.to_string()));
    }

    let has_started = request.generation > 0;
    let chunks = context.calls.read_files(node, request).map_ok(|data| wire::FilesPiece { data });
    Ok(Box::pin(chunks.map_err(move |error| {
        let message = if has_started {
            error.to_string()
        } else {
            format!("job {name} has no files before it starts; see `muster explain {name}`")
        };
        with_code(Code::NotFound, ErrorCode::NOT_FOUND, message)
    })))
}

/// Refuses a client that expects files in another encoding.
pub(super) fn outdated_client() -> Status {
    let message = tree::Error::OtherVersion.to_string();
    with_code(Code::FailedPrecondition, ErrorCode::MEMBERS_TOO_OLD, message)
}

/// Streams the trial folder of a job's parent to the agent that prepares a replica of that job.
pub(crate) async fn parent_folder(
    driver: &Driver,
    calls: &Arc<AgentCalls>,
    request: Request<wire::ExecSource>,
) -> Result<Chunks, Status> {
    let caller = caller(&request)?;
    let child = request.into_inner();
    let source = driver.read_linearizable(move |state| locate_parent(state, &child, &caller)).await;
    let FileSource { node, request } = source.map_err(|error| status_of(&error))??;
    let chunks = calls.read_files(node, request).map_ok(|data| wire::FilesPiece { data });
    Ok(Box::pin(chunks.map_err(|error| Status::unavailable(error.to_string()))))
}

fn locate_parent(
    state: &State,
    child: &wire::ExecSource,
    caller: &Caller,
) -> Result<FileSource, Status> {
    let job_with = |uid: &str| {
        let id = state.job_by_uid(&Uid(uid.to_owned()))?;
        Some((id, state.job(id)?))
    };
    let denied = || Status::permission_denied("the replica may not read that folder");
    let (id, job) = job_with(&child.job_uid).ok_or_else(denied)?;
    audit::object("jobs", job.key.namespace.as_str(), job.key.name.as_str());

    let rank = Rank(child.rank);
    let replica = state.replica(ReplicaId { job: id, rank }).ok_or_else(denied)?;
    // An agent may act only for the ranks on its own node.
    if let Caller::Agent { node, .. } = caller
        && state.node(replica.node).is_none_or(|own| own.name.as_str() != node)
    {
        return Err(denied());
    }

    if state
        .node(replica.node)
        .is_some_and(|own| Release::of_version(&own.version) < Release::CURRENT)
    {
        return Err(Status::unavailable(tree::Error::OtherVersion.to_string()));
    }

    let parent = job.gang.role(replica.role).pod.options().parent_job().ok_or_else(denied)?;
    let deleted = || Status::not_found("its job has been deleted");
    let (parent_id, parent) = job_with(parent).ok_or_else(deleted)?;

    // A manifest can set the annotation, too.
    if parent.key.namespace != job.key.namespace || parent.owner != job.owner {
        return Err(denied());
    }

    let source = FileSource::of(state, parent_id, parent.gang.measured_rank(), Path::new("."));
    let mut source = source.ok_or_else(deleted)?;
    source.request.files.get_or_insert_default().in_trial_folder = true;
    Ok(source)
}

/// A request for files, and the node that has them if that is known.
pub(crate) struct FileSource {
    pub(crate) node: Option<NodeId>,
    pub(crate) request: wire::FilesCall,
}

impl FileSource {
    pub(crate) fn of(state: &State, id: JobId, rank: Rank, path: &Path) -> Option<Self> {
        let job = state.job(id)?;
        let gang = state.gang(id)?;
        let trial_folder = job.gang.role(job.gang.place(rank)?.0).pod.trial_folder();
        let inside = trial_folder.and_then(|folder| path.strip_prefix(folder).ok());
        let directory = job.submit_dir.clone().unwrap_or_default();
        let record = state.replica(ReplicaId { job: id, rank });
        let request = wire::FilesCall {
            job_uid: job.uid.to_string(),
            replica: job.gang.rank_name(rank),
            generation: record.map_or(gang.generation, |record| record.fence.generation).0,
            files: Some(wire::FilesWanted { directory, in_trial_folder: inside.is_some() }),
            outputs: Some(read_all(inside.unwrap_or(path))),
            ..wire::FilesCall::default()
        };
        Some(Self { node: record.map(|record| state.node_with_files(job, record.node)), request })
    }
}
