//! The `FindOutputs` and `AskOutputs` calls, through which a client reads the outputs of a job.

use futures_util::TryStreamExt as _;
use muster_apiserver::{Caller, audit, caller, require_own_account, with_code};
use muster_folders::outputs::JobNodes;
use muster_model::observation::OtherRuns;
use muster_model::{AccessRole, ErrorCode, GangPhase, Namespace, Rank, ReplicaId, SourceKind, Uid};
use muster_proto::v1 as wire;
use muster_proto::v1::outputs_question::Operation;
use muster_state::{Owned, State};
use tonic::{Code, Request, Status};

use super::api::ApiContext;
use super::apply::namespace;
use super::files::Chunks;
use crate::last_copies;

/// The nodes of a job that the caller may read.
struct Found {
    uid: Uid,
    has_outputs: bool,
    nodes: JobNodes,
    replica_node: Option<String>,
    /// The short name of rank 0.
    first_replica: String,
}

impl Found {
    /// Whether a node is asked as that of rank 0.
    fn is_first(&self, node: &str) -> bool {
        let mut records = self.nodes.nodes.iter().map(|node| &node.record);
        records.any(|record| record.name == node && record.replica == self.first_replica)
    }
}

pub(super) async fn find(
    context: &ApiContext,
    request: Request<wire::FindOutputsRequest>,
) -> Result<wire::FindOutputsReply, Status> {
    let caller = caller(&request)?;
    let request = request.into_inner();
    let checks_last_copies = request.checks_last_copies;
    let Found { uid, has_outputs, nodes, replica_node, .. } =
        look_up(context, caller, request).await?;

    let state = context.driver.applied();
    let last_copies = match state.job_by_uid(&uid) {
        Some(job) if checks_last_copies => {
            last_copies::of(&context.data, &state, &Owned::Job(job)).await
        }
        _ => wire::LastCopies::Unknown,
    };
    Ok(wire::FindOutputsReply {
        last_copies: last_copies.into(),
        uid: uid.0,
        has_outputs,
        has_copies: nodes.has_copies,
        nodes: nodes.nodes.into_iter().map(|node| node.record).collect(),
        removed_nodes: nodes.removed_nodes,
        replica_node: replica_node.unwrap_or_default(),
    })
}

pub(super) async fn ask(
    context: &ApiContext,
    request: Request<wire::AskOutputsRequest>,
) -> Result<Chunks, Status> {
    let caller = caller(&request)?;
    let wire::AskOutputsRequest { job, uid, node, question } = request.into_inner();
    let job = job.unwrap_or_default();
    let found = look_up(context, caller, job.clone()).await?;
    if found.uid.0 != uid {
        return Err(not_found("the job has been replaced by another of its name".to_owned()));
    }

    if let Some(path) = question.as_ref().and_then(|question| question.path.as_ref()) {
        let path = String::from_utf8_lossy(path);
        let is_first = found.is_first(&node);
        let check = |state: &State| {
            let run = state.job(state.job_by_uid(&found.uid)?)?;
            if is_first && state.list_decides(run, &job.name, &path) {
                return None;
            }
            state.check_without_list(run, &job.name, &path).err()
        };
        if let Some(refusal) = context.read(check).await? {
            return Err(not_found(refusal.to_string()));
        }
    }

    if question.as_ref().is_some_and(|question| question.operation() == Operation::Remove) {
        require_stopped(context, &found.uid).await?;
    }

    let mut nodes = found.nodes.nodes.iter();
    let Some(node) = nodes.find(|candidate| candidate.record.name == node) else {
        return Err(not_found(format!("node {node} no longer has files of the job")));
    };
    let answer = node.holder.ask(question.unwrap_or_default());
    let pieces = answer.map_ok(|data| wire::FilesPiece { data });
    Ok(Box::pin(pieces.map_err(|error| not_found(error.to_string()))))
}

/// Outputs are removed only while no rank can use them.
async fn require_stopped(context: &ApiContext, uid: &Uid) -> Result<(), Status> {
    let phase = |state: &State| Some(state.gang(state.job_by_uid(uid)?)?.phase);
    if context.read(phase).await? == Some(GangPhase::Released) {
        return Ok(());
    }
    Err(Status::failed_precondition("only a job that has stopped can have files removed"))
}

async fn look_up(
    context: &ApiContext,
    caller: Caller,
    request: wire::FindOutputsRequest,
) -> Result<Found, Status> {
    let wire::FindOutputsRequest { kind, namespace: job_namespace, name, replica, .. } = request;
    let scope = namespace(&job_namespace)?;
    if kind == SourceKind::PersistentVolumeClaim.resource() {
        return look_up_claim(context, &caller, scope, name).await;
    }
    audit::object("jobs", scope.as_str(), &name);
    caller.require(AccessRole::Editor, Some(&scope), "read files of jobs")?;

    let (id, _) = context.find(&kind, &job_namespace, &name).await?;
    let calls = context.calls.clone();
    let finding = context.read(move |state| {
        let deleted = || not_found("the job has been deleted".to_owned());
        let job = state.job(id).ok_or_else(deleted)?;
        require_own_account(&caller, job)?;

        let mut rank = None;
        if !replica.is_empty() {
            let wanted = super::programs::find_rank(job, &replica);
            let unknown = || not_found(format!("job {name} has no replica {replica:?}"));
            rank = Some(wanted.ok_or_else(unknown)?);
        }

        let other_runs = OtherRuns::for_name(&name);
        let nodes = calls.nodes_with_outputs(state, id, rank, other_runs).ok_or_else(deleted)?;

        let replica = rank.and_then(|rank| state.replica(ReplicaId { job: id, rank }));
        let node = replica.and_then(|replica| state.node(replica.node));
        let replica_node = node.map(|node| node.name.to_string());
        Ok(Found {
            uid: job.uid.clone(),
            has_outputs: state.has_files_on_nodes(job),
            nodes,
            replica_node,
            first_replica: job.gang.rank_name(Rank(0)),
        })
    });
    finding.await?
}

async fn look_up_claim(
    context: &ApiContext,
    caller: &Caller,
    scope: Namespace,
    name: String,
) -> Result<Found, Status> {
    audit::object(SourceKind::PersistentVolumeClaim.resource(), scope.as_str(), &name);
    caller.require(AccessRole::Editor, Some(&scope), "read files of claims")?;

    let calls = context.calls.clone();
    let finding = context.read(move |state| {
        let nodes = calls.nodes_with_claim(state, scope.as_str(), &name);
        if state.is_claim_lost(scope.as_str(), &name) {
            return Err(not_found(format!(
                "the files of claim {name} are lost; see `muster disk`"
            )));
        }
        if nodes.nodes.is_empty() {
            return Err(not_found(format!(
                "no node has files of a claim {name} in namespace {scope}; `muster disk` lists the \
                 claims that have some"
            )));
        }
        Ok(Found {
            uid: Uid(String::new()),
            has_outputs: false,
            nodes,
            replica_node: None,
            first_replica: String::new(),
        })
    });
    finding.await?
}

fn not_found(message: String) -> Status {
    with_code(Code::NotFound, ErrorCode::NOT_FOUND, message)
}
