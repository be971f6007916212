//! Files that ranks wrote, on their way from a node to whoever wants them.

use futures_util::TryStreamExt as _;
use muster_apiserver::{caller, with_code};
use muster_model::{AccessRole, ErrorCode, Rank, ReplicaId};
use muster_proto::v1 as wire;
use tokio_stream::Stream;
use tonic::{Code, Request, Status};

use super::api::ApiContext;
use super::apply::namespace;

/// The pieces of an archive.
pub(super) type Pieces =
    std::pin::Pin<Box<dyn Stream<Item = Result<wire::FilesPiece, Status>> + Send + 'static>>;

/// Starts to send files of the folder in which a replica runs, or ran.
pub(super) async fn files(
    context: &ApiContext,
    request: Request<wire::GetFilesRequest>,
) -> Result<Pieces, Status> {
    let caller = caller(&request)?;
    let wire::GetFilesRequest { kind, namespace: within, name, replica, files } =
        request.into_inner();
    caller.require(AccessRole::Editor, Some(&namespace(&within)?), "read files of jobs")?;
    let (id, _) = context.find(&kind, &within, &name).await?;
    let wanted = replica.clone();
    let place = context.read(move |state| {
        let (job, gang) = (state.job(id)?, state.gang(id)?);
        let named = |rank: &Rank| wanted.is_empty() || job.gang.rank_name(*rank) == wanted;
        let rank = job.gang.ranks().map(|(rank, ..)| rank).find(named)?;
        let known = state.replica(ReplicaId { job: id, rank });
        let request = wire::FilesCall {
            job_uid: job.uid.to_string(),
            replica: job.gang.rank_name(rank),
            generation: known.map_or(gang.generation, |one| one.fence.generation).0,
            files: files.map(|files| wire::FilesWanted {
                directory: job.submit_dir.clone().unwrap_or_default(),
                ..files
            }),
        };
        Some((known.map(|one| one.node), request))
    });
    let Some((node, request)) = place.await? else {
        let message = format!("job {name} has no replica {replica:?}");
        return Err(with_code(Code::NotFound, ErrorCode::NOT_FOUND, message));
    };
    let pieces = context.calls.read_files(node, request).map_ok(|data| wire::FilesPiece { data });
    Ok(Box::pin(
        pieces.map_err(|error| with_code(Code::NotFound, ErrorCode::NOT_FOUND, error.to_string())),
    ))
}
