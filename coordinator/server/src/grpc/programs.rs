//! The `Exec` calls: authorizes the caller and locates the replica to run a program in.

use std::sync::Arc;

use muster_apiserver::{Caller, audit, caller, require_entry, status_of, with_code};
use muster_driver::Driver;
use muster_model::{
    AccessRole, Attempt, ErrorCode, Fence, Generation, JobId, Rank, ReplicaId, Uid,
};
use muster_proto::v1 as wire;
use muster_sessions::{
    AgentCalls, ExecOutputs, NotRunning, ReplicaLocation, first_input, locate_running,
};
use muster_state::State;
use tonic::{Code, Request, Status, Streaming};

use super::api::ApiContext;
use super::apply;

/// The reasons why the target replica cannot be located.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the job is gone")]
    JobGone,
    #[error("there is no replica {name:?}; there are: {}", .known.join(", "))]
    UnknownReplica { name: String, known: Vec<String> },
    #[error(transparent)]
    NotRunning(#[from] NotRunning),
    #[error("the generation that this rank belongs to is over")]
    StaleGeneration,
    #[error("that rank is not on this node")]
    WrongNode,
    #[error("{0} is not a host of this job; /etc/mpi/hostfile lists them")]
    UnknownHost(String),
    #[error("{0} has ended")]
    HostEnded(String),
}

/// Runs a program for a user.
pub(super) async fn exec(
    context: &ApiContext,
    request: Request<Streaming<wire::ExecInput>>,
) -> Result<ExecOutputs, Status> {
    let caller = caller(&request)?;
    let (open, inputs) = first_input(request.into_inner()).await?;
    let target = open.target.clone().unwrap_or_default();
    let namespace = apply::namespace(&target.namespace)?;
    audit::object("jobs", namespace.as_str(), &target.name);
    // The arguments may be secret.
    audit::detail(open.command.first().map_or("", String::as_str));
    caller.require(AccessRole::Editor, Some(&namespace), "run programs in replicas")?;
    let (id, _) = context.find(&target.kind, &target.namespace, &target.name).await?;
    let location = context.read(move |state| {
        require_entry(&caller, state, state.job(id).ok_or(Error::JobGone)?)?;
        locate_in_job(state, id, &target.replica).map_err(Status::from)
    });
    let location = location.await??;
    context.calls.exec(location, inputs).await
}

/// Runs a program for a rank in another replica of its gang.
pub(crate) async fn exec_in_peer(
    driver: &Driver,
    calls: &Arc<AgentCalls>,
    request: Request<Streaming<wire::ExecInput>>,
) -> Result<ExecOutputs, Status> {
    let caller = caller(&request)?;
    let (open, inputs) = first_input(request.into_inner()).await?;
    let target = open.target.unwrap_or_default();
    let location =
        driver.read_linearizable(move |state| locate_peer(state, &target, &caller)).await;
    let location = location.map_err(|error| status_of(&error))??;
    if let Some(job) = driver.applied().job(location.id.job) {
        audit::object("jobs", job.key.namespace.as_str(), job.key.name.as_str());
    }
    calls.exec(location, inputs).await
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        with_code(Code::FailedPrecondition, ErrorCode::NOT_FOUND, error.to_string())
    }
}

/// Finds a replica by its name, its rank or, in an array, its index. An empty name is the first.
pub(super) fn find_rank(job: &muster_state::Job, name: &str) -> Option<muster_model::Rank> {
    let numbers = muster_apiserver::IndexNumbers::of_listed(job);
    let index = name.strip_prefix("index-").unwrap_or(name).parse::<u32>().ok();
    job.gang.ranks().map(|(rank, ..)| rank).find(|rank| {
        let number = numbers.as_ref().map_or(Some(rank.0), |numbers| numbers.get(*rank));
        name.is_empty()
            || index.is_some() && index == number
            || job.gang.rank_name(*rank) == name
            || job.gang.replica_name(&job.key.name, *rank).as_deref() == Some(name)
    })
}

/// Locates a replica of a job by name, or the first replica if the name is empty.
fn locate_in_job(state: &State, id: JobId, name: &str) -> Result<ReplicaLocation, Error> {
    let job = state.job(id).ok_or(Error::JobGone)?;
    let Some(rank) = find_rank(job, name) else {
        let known: Vec<_> =
            job.gang.ranks().take(8).map(|(rank, ..)| job.gang.rank_name(rank)).collect();
        return Err(Error::UnknownReplica { name: name.to_owned(), known });
    };
    Ok(locate_running(state, ReplicaId { job: id, rank })?)
}

/// Locates the replica that a rank refers to by host name.
fn locate_peer(
    state: &State,
    target: &wire::ExecTarget,
    caller: &Caller,
) -> Result<ReplicaLocation, Error> {
    let from = target.from.clone().unwrap_or_default();
    let job = state.job_by_uid(&Uid(from.job_uid)).ok_or(Error::StaleGeneration)?;
    let fence = Fence { attempt: Attempt(from.attempt), generation: Generation(from.generation) };
    let source =
        state.replica(ReplicaId { job, rank: Rank(from.rank) }).ok_or(Error::StaleGeneration)?;
    if source.fence != fence {
        return Err(Error::StaleGeneration);
    }

    // An agent may act only for the ranks on its own node.
    if let Caller::Agent { node, .. } = caller
        && state.node(source.node).is_none_or(|source_node| source_node.name.as_str() != node)
    {
        return Err(Error::WrongNode);
    }

    let record = state.job(job).ok_or(Error::StaleGeneration)?;
    let host = target.host.split('.').next().unwrap_or_default();
    let has_host_name = |rank: Rank| {
        record.gang.replica_name(&record.key.name, rank).is_some_and(|name| name == host)
    };
    let (rank, ..) = record
        .gang
        .ranks()
        .find(|(rank, ..)| has_host_name(*rank))
        .ok_or_else(|| Error::UnknownHost(target.host.clone()))?;

    let id = ReplicaId { job, rank };
    // All ranks of a generation start together, so a rank that is not yet known to be running is
    // about to start.
    match state.replica(id) {
        Some(replica) if replica.fence == fence && !replica.phase.is_exited() => {
            Ok(ReplicaLocation { node: replica.node, id, fence })
        }
        _ => Err(Error::HostEnded(host.to_owned())),
    }
}
