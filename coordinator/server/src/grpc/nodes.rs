//! Node operations: cordon, label, taint and evict gangs.

use std::collections::BTreeMap;

use muster_apiserver::{
    gang_phase, job_ref, node_ref, status_of, validate_labels, validate_taints,
};
use muster_driver::DriverError;
use muster_model::{FieldError, JobId, Millis, Reason, RestartPolicy, Uid};
use muster_proto::v1 as wire;
use muster_state::{Accepted, Body, CordonNode, EvictGang, LabelNode, State, TaintNode};
use tonic::Status;

use super::api::ApiContext;
use super::apply::request_id;

pub(super) async fn cordon(
    context: &ApiContext,
    request: wire::CordonNodeRequest,
) -> Result<wire::NodeReply, Status> {
    let name = request.name.clone();
    if request.clear_faults {
        crate::node_faults::clear(&context.driver, &context.calls, &name).await?;
    }
    let body = Body::CordonNode(CordonNode { name: request.name, cordon: request.cordon });
    change(context, &name, false, &request.request_id, body).await
}

pub(super) async fn label(
    context: &ApiContext,
    request: wire::LabelNodeRequest,
) -> Result<wire::NodeReply, Status> {
    let changes = request.changes.into_iter().map(|change| (change.key, change.value));
    let mut errors = Vec::new();
    let labels = validate_labels(changes.collect(), &mut errors);
    reject_if_invalid(&request.name, errors)?;
    let name = request.name.clone();
    let body =
        Body::LabelNode(LabelNode { name: request.name, labels, overwrite: request.overwrite });
    change(context, &name, request.brief, &request.request_id, body).await
}

pub(super) async fn taint(
    context: &ApiContext,
    request: wire::TaintNodeRequest,
) -> Result<wire::NodeReply, Status> {
    let mut errors = Vec::new();
    let changes = validate_taints(request.changes, &mut errors);
    reject_if_invalid(&request.name, errors)?;
    let name = request.name.clone();
    let body =
        Body::TaintNode(TaintNode { name: request.name, changes, overwrite: request.overwrite });
    change(context, &name, request.brief, &request.request_id, body).await
}

fn reject_if_invalid(node: &str, errors: Vec<FieldError>) -> Result<(), Status> {
    if errors.is_empty() {
        return Ok(());
    }
    let object = format!("Node {node}");
    Err(status_of(&DriverError::Rejected(Reason::Invalid { object, errors })))
}

/// Submits a node change. Replies with the updated node, or only with its reference if `brief`
/// is set.
async fn change(
    context: &ApiContext,
    name: &str,
    brief: bool,
    request: &[u8],
    body: Body,
) -> Result<wire::NodeReply, Status> {
    let request = request_id(request)?;
    let owned_context = context.clone();
    let owned_name = name.to_owned();
    let read_node = move |state: &State| {
        let id = state.node_id(&owned_name)?;
        if !brief {
            return owned_context.node(state, id);
        }
        let reference = Some(node_ref(id, state.node(id)?));
        Some(wire::Object { r#ref: reference, ..wire::Object::default() })
    };
    let result = context.driver.submit(request, body).await;
    let accepted = result.map_err(|error| status_of(&error))?;
    let Some(node) = context.driver.read_applied(read_node) else {
        let node = name.to_owned();
        return Err(status_of(&DriverError::Rejected(Reason::NodeNotFound { node })));
    };
    // A retried request is only known to have been applied, so it counts as a change.
    let changed = !matches!(accepted, Accepted::NodeChanged { changed: false });
    Ok(wire::NodeReply { node: Some(node), changed })
}

/// Lists the gangs with live ranks on a node.
pub(super) async fn gangs(
    context: &ApiContext,
    request: wire::ListGangsRequest,
) -> Result<wire::ListGangsReply, Status> {
    let name = request.node.clone();
    let found = context.read(move |state| gangs_on_node(state, &name)).await?;
    found.ok_or_else(|| {
        status_of(&DriverError::Rejected(Reason::NodeNotFound { node: request.node }))
    })
}

fn gangs_on_node(state: &State, name: &str) -> Option<wire::ListGangsReply> {
    let id = state.node_id(name)?;
    let mut live_ranks: BTreeMap<JobId, u32> = BTreeMap::new();
    for replica in state.replicas_on(id) {
        if state.replica(replica).is_some_and(|replica| !replica.phase.is_exited()) {
            *live_ranks.entry(replica.job).or_default() += 1;
        }
    }
    let gangs = live_ranks.into_iter().filter_map(|(id, here)| {
        let job = state.job(id)?;
        let gang = state.gang(id)?;
        let roles = &job.gang.roles;
        Some(wire::GangOnNode {
            r#ref: Some(job_ref(&job.key, &job.uid)),
            gang_phase: gang_phase(gang.phase).into(),
            here,
            replicas: job.gang.size(),
            never_restarts: roles.iter().any(|role| role.restart == RestartPolicy::Never),
        })
    });
    let reachable = state.node(id)?.phase.is_ready();
    Some(wire::ListGangsReply { gangs: gangs.collect(), reachable })
}

pub(super) async fn evict(
    context: &ApiContext,
    request: wire::EvictGangRequest,
) -> Result<wire::EvictGangReply, Status> {
    let uid = Uid(request.job_uid);
    let found = context.read(move |state| state.job_by_uid(&uid)).await?;
    // A deleted job has already left the node.
    let Some(job) = found else { return Ok(wire::EvictGangReply {}) };
    let body = Body::EvictGang(EvictGang {
        job,
        node: request.node,
        grace: request.grace_ms.map(Millis),
        force: request.force,
    });
    context.driver.submit(None, body).await.map_err(|error| status_of(&error))?;
    Ok(wire::EvictGangReply {})
}
