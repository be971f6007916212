//! Finds the nodes with a version, and passes its files to and from them.

use std::future::ready;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use muster_apiserver::with_code;
use muster_controllers::model_versions::Model;
use muster_disk::human_size;
use muster_kinds::ResourceStatus as _;
use muster_kinds::models::{Catalog, CopyState, DataSetStatus};
use muster_model::{ErrorCode, NodeId};
use muster_proto::v1::data_set_upload_reply::Step;
use muster_proto::v1::{self as wire, DataSetId, call_input};
use muster_sessions::{AgentCalls, Call, CallError, CallOutput};
use muster_state::State;
use prost::Message as _;
use tonic::{Code, Status, Streaming};

use super::survey;
use crate::copies::takes_copies;

pub(crate) type Pieces = BoxStream<'static, Result<wire::DataSetPiece, Status>>;
pub(crate) type Replies = BoxStream<'static, Result<wire::DataSetUploadReply, Status>>;

fn refused(message: String) -> Status {
    with_code(Code::FailedPrecondition, ErrorCode::MODEL_REFUSED, message)
}

/// Returns the peer addresses of the nodes that keep a version, in an order that spreads the load.
fn peers(state: &State, id: &DataSetId) -> Result<wire::DataSetPeers, Status> {
    let key = Model::new_in(Catalog::DataSets, &id.namespace, &id.name).key;
    let stored = state.tables().objects.get(&key).and_then(|set| set.status.as_deref());
    let status = DataSetStatus::read(&key, stored).map_err(|error| refused(error.to_string()))?;

    let copies = status.nodes.get(&id.digest).into_iter().flatten();
    let complete = copies.filter(|copy| copy.state == CopyState::Complete);
    let nodes = complete.filter_map(|copy| state.node(state.node_id(&copy.node)?));
    Ok(addresses(nodes))
}

fn addresses<'a>(nodes: impl Iterator<Item = &'a muster_state::Node>) -> wire::DataSetPeers {
    let nodes = nodes.filter(|node| node.stores_data_sets() && !node.peer_address.is_empty());
    let mut addresses: Vec<String> = nodes.map(|node| node.peer_address.clone()).collect();
    addresses.sort_by_cached_key(|_| uuid::Uuid::new_v4());
    wire::DataSetPeers { addresses }
}

/// Like [`peers`], but asks the nodes if the status names none, as for a new version.
pub(crate) async fn locate(
    calls: &Arc<AgentCalls>,
    state: &State,
    id: &DataSetId,
) -> Result<wire::DataSetPeers, Status> {
    let recorded = peers(state, id)?;
    if !recorded.addresses.is_empty() {
        return Ok(recorded);
    }
    let found = complete_copies(calls, state, id).await;
    Ok(addresses(found.iter().filter_map(|(node, _)| state.node(*node))))
}

/// Asks the nodes which of them have all files of a version.
pub(crate) async fn complete_copies(
    calls: &Arc<AgentCalls>,
    state: &State,
    id: &DataSetId,
) -> Vec<(NodeId, wire::DataSetCopy)> {
    let mut found = Vec::new();
    for (node, answer) in survey(calls, state, Some(id)).await {
        let mut copies = answer.copies.into_iter();
        let copy = copies.find(|copy| copy.is_complete && copy.id.as_ref() == Some(id));
        found.extend(copy.map(|copy| (node, copy)));
    }
    found
}

/// Streams the index or some parts of a version from a node that has it.
pub(crate) async fn read(
    calls: &Arc<AgentCalls>,
    state: &State,
    request: wire::DataSetRead,
) -> Result<Pieces, Status> {
    let id = request.id.clone().unwrap_or_default();
    let name = &id.name;
    let set = Model::read_in(Catalog::DataSets, state, &id.namespace, name);
    let Some(version) =
        set.iter().flat_map(|set| &set.spec.versions).rfind(|it| it.digest == id.digest)
    else {
        let message = format!("the version has been removed; see `muster data list {name}`");
        return Err(with_code(Code::NotFound, ErrorCode::NOT_FOUND, message));
    };

    let mut copies = complete_copies(calls, state, &id).await;
    copies.sort_by_cached_key(|_| uuid::Uuid::new_v4());
    let Some(&(node, _)) = copies.first() else {
        return Err(refused(format!(
            "no node that answers has the files of {name}@{0}; start a node that `muster data show \
             {name}@{0}` names, or add the same files again",
            version.number
        )));
    };
    let pieces = call(calls, state, node, Call::DataSet(request)).await?;
    Ok(pieces.map(|data| Ok(wire::DataSetPiece { upload: None, data: data? })).boxed())
}

/// Connects a client's upload to the node that has most of its files, or else the most room.
pub(crate) async fn upload(
    calls: &Arc<AgentCalls>,
    state: &State,
    upload: wire::DataSetUpload,
    pieces: Streaming<wire::DataSetPiece>,
) -> Result<Replies, Status> {
    let found = survey(calls, state, upload.id.as_ref()).await;
    if upload.planned_bytes > 0 {
        let most = found.values().map(most_room).max();
        let refusal = most.filter(|most| *most < upload.planned_bytes).map(|most| {
            let reason = format!(
                "it needs {}, and no node has room for more than {}; remove versions with `muster \
                 data rm`, or keep data of this size on shared storage, and mount it with \
                 `--volume /PATH:/data:ro`",
                human_size(upload.planned_bytes),
                human_size(most)
            );
            wire::DataSetUploadReply { step: Some(Step::NoRoom(reason)) }
        });
        return Ok(tokio_stream::iter(refusal.map(Ok)).boxed());
    }

    let best = found.iter().max_by_key(|(node, answer)| {
        let copies = if upload.needs_room { &[] } else { &answer.copies[..] };
        let same = copies.iter().find(|copy| copy.id == upload.id).map(|copy| copy.is_complete);
        let kept = copies.iter().filter(|copy| copy.is_kept).count();
        (same, kept, state.node(**node).is_some_and(takes_copies), answer.spare_bytes)
    });
    let Some((&node, _)) = best else {
        let message = "data sets are stored on nodes, and no node answers; see `muster nodes`";
        return Err(refused(message.to_owned()));
    };

    let inputs = tokio_stream::StreamExt::map_while(pieces, Result::ok);
    let inputs = inputs.map(|piece| call_input::Body::Data(piece.data)).boxed();
    let replies = call(calls, state, node, Call::DataSetUpload { upload, inputs }).await?;
    let malformed = |error: prost::DecodeError| Status::internal(error.to_string());
    Ok(replies.map(move |data| wire::DataSetUploadReply::decode(data?).map_err(malformed)).boxed())
}

/// The size of the largest version that could fit on a node, if it shared all files of the earlier
/// ones. An interrupted upload may have brought any part of it.
fn most_room(node: &wire::DataSetCopies) -> u64 {
    let shared =
        node.copies.iter().map(|copy| if copy.is_complete { copy.bytes } else { u64::MAX });
    shared.fold(node.spare_bytes, u64::saturating_add)
}

/// Returns the data of a call, with errors that name the node.
async fn call(
    calls: &Arc<AgentCalls>,
    state: &State,
    node: NodeId,
    call: Call,
) -> Result<BoxStream<'static, Result<bytes::Bytes, Status>>, Status> {
    let name = state.node(node).map_or_else(|| node.to_string(), |node| node.name.to_string());
    let failed = move |error| match error {
        CallError::Failed(reason) => refused(format!("node {name}: {reason}")),
        _ => refused(format!("the connection to node {name} was lost")),
    };

    let outputs = calls.open(node, call).await.map_err(&failed)?;
    Ok(calls.until_stop(outputs.filter_map(move |output| {
        ready(match output {
            Ok(CallOutput::Data(data)) => Some(Ok(data)),
            Ok(_) => None,
            Err(error) => Some(Err(failed(error))),
        })
    })))
}
