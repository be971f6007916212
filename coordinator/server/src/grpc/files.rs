//! The `GetFiles` call: streams files that ranks have written from their node to a client.

use futures_util::TryStreamExt as _;
use muster_apiserver::{audit, caller, require_own_account, with_code};
use muster_model::{AccessRole, ErrorCode, Rank, ReplicaId};
use muster_proto::v1 as wire;
use tokio_stream::Stream;
use tonic::{Code, Request, Status};

use super::api::ApiContext;
use super::apply::namespace;

/// The chunks of a tar archive.
pub(super) type Chunks =
    std::pin::Pin<Box<dyn Stream<Item = Result<wire::FilesPiece, Status>> + Send + 'static>>;

/// Starts streaming files from the working directory of a running or finished replica.
pub(super) async fn files(
    context: &ApiContext,
    request: Request<wire::GetFilesRequest>,
) -> Result<Chunks, Status> {
    let caller = caller(&request)?;
    let wire::GetFilesRequest { kind, namespace: job_namespace, name, replica, files } =
        request.into_inner();
    let scope = namespace(&job_namespace)?;
    audit::object("jobs", scope.as_str(), &name);
    caller.require(AccessRole::Editor, Some(&scope), "read files of jobs")?;
    let (id, _) = context.find(&kind, &job_namespace, &name).await?;
    let wanted = replica.clone();
    let location = context.read(move |state| {
        let (job, gang) = (state.job(id)?, state.gang(id)?);
        let is_wanted = |rank: &Rank| wanted.is_empty() || job.gang.rank_name(*rank) == wanted;
        let rank = job.gang.ranks().map(|(rank, ..)| rank).find(is_wanted)?;
        let record = state.replica(ReplicaId { job: id, rank });
        let request = wire::FilesCall {
            job_uid: job.uid.to_string(),
            replica: job.gang.rank_name(rank),
            generation: record.map_or(gang.generation, |record| record.fence.generation).0,
            files: files.map(|files| wire::FilesWanted {
                directory: job.submit_dir.clone().unwrap_or_default(),
                ..files
            }),
            claims_of: None,
        };
        Some((require_own_account(&caller, job), record.map(|record| record.node), request))
    });
    let Some((permission, node, request)) = location.await? else {
        let message = format!("job {name} has no replica {replica:?}");
        return Err(with_code(Code::NotFound, ErrorCode::NOT_FOUND, message));
    };
    permission?;
    let chunks = context.calls.read_files(node, request).map_ok(|data| wire::FilesPiece { data });
    Ok(Box::pin(
        chunks.map_err(|error| with_code(Code::NotFound, ErrorCode::NOT_FOUND, error.to_string())),
    ))
}
