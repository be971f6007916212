//! The calls that list, move and delete the data on nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use muster_apiserver::{Caller, audit, status_of, with_code};
use muster_controllers::held_jobs;
use muster_driver::{Clock, DriverError};
use muster_model::data::{DataKind, DataRefusal};
use muster_model::{
    AccessRole, ErrorCode, JobId, Namespace, NodeId, Reason, Release, ResourceName,
};
use muster_proto::v1 as wire;
use muster_proto::v1::data_item::State as ItemState;
use muster_state::{
    Body, DataCommand, DataKey, DataPhase, DataRecord, DataRole, Node, Place, State,
};
use tonic::{Code, Status};

use super::api::ApiContext;
use super::apply;
use super::objects::ObjectType;
use crate::caches::measure_member;
use crate::data::{Purpose, take_inventories, wire_name};

/// The number of items in one message.
const CHUNK_LENGTH: usize = 2000;
/// How many of the jobs that wait for a node are named.
const MAX_HELD_NAMES: usize = 20;

pub(super) type Replies =
    tokio_stream::Iter<std::vec::IntoIter<Result<wire::ListDataReply, Status>>>;

type Answers = BTreeMap<NodeId, wire::NodeInventory>;

pub(super) async fn list(
    context: &ApiContext,
    caller: Caller,
    request: wire::ListDataRequest,
) -> Result<Replies, Status> {
    if !request.namespace.is_empty() {
        let namespace = apply::namespace(&request.namespace)?;
        caller.require(AccessRole::Viewer, Some(&namespace), "see the data on nodes")?;
    }
    let answers =
        if request.refresh { Some(refresh(context, &request.nodes).await?) } else { None };
    let listing = Listing { caller, request, answers, directory: context.data.directory.clone() };
    let replies = context.render(move |state| listing.replies(state)).await?;
    Ok(tokio_stream::iter(replies.into_iter().map(Ok).collect::<Vec<_>>()))
}

/// Takes the inventories of the named nodes, or of all.
async fn refresh(context: &ApiContext, names: &[String]) -> Result<Answers, Status> {
    let state = context.driver.snapshot().await.map_err(|error| status_of(&error))?;

    let context = &context.data;
    let mut nodes = context.answering_nodes(&state);
    if !names.is_empty() {
        nodes.retain(|id| names.iter().any(|name| state.node_id(name) == Some(*id)));
    }
    Ok(take_inventories(context, state, nodes, Purpose::Request).await)
}

struct Listing {
    caller: Caller,
    request: wire::ListDataRequest,
    answers: Option<Answers>,
    /// This member's data directory.
    directory: PathBuf,
}

impl Listing {
    fn replies(&self, state: &State) -> Vec<wire::ListDataReply> {
        let wire::ListDataRequest { nodes, refresh, .. } = &self.request;
        let has_node = |name: &str| nodes.is_empty() || nodes.iter().any(|node| node == name);
        let records = state
            .tables()
            .data
            .iter()
            .filter(|(key, record)| self.shows(&key.namespace) && has_node(&record.node));
        let items = records.map(|(key, record)| {
            let parts = self.parts(state, key);
            wire::DataItem {
                output_bytes: parts.map_or(0, |parts| parts.output_bytes),
                replaced_bytes: parts.and_then(|parts| parts.replaced_bytes),
                ..item(state, key, record)
            }
        });
        let items = Vec::from_iter(items);

        let sees_nodes = ObjectType::named("nodes")
            .is_ok_and(|nodes| nodes.authorize(&self.caller, "list", "", None).is_ok());
        let with_items: BTreeSet<&str> = items.iter().map(|item| item.node.as_str()).collect();
        let held = refresh.then(|| held_jobs(state, Clock.now()));
        let mut nodes = Vec::new();
        for (id, node) in state.tables().nodes.iter() {
            let name = node.name.as_str();
            let held_jobs = held.as_ref().map(|held| self.held(state, held.get(id)));
            let holds_jobs = held_jobs.as_ref().is_some_and(|held| held.count > 0);
            if has_node(name) && (sees_nodes || holds_jobs || with_items.contains(name)) {
                nodes.push(wire::NodeDisk { held_jobs, ..self.disk(*id, node, sees_nodes) });
            }
        }
        let coordinator = (sees_nodes && *refresh).then(|| measure_member(&self.directory));

        let mut replies = vec![wire::ListDataReply { nodes, items: Vec::new(), coordinator }];
        for chunk in items.chunks(CHUNK_LENGTH) {
            replies.push(wire::ListDataReply { items: chunk.to_vec(), ..Default::default() });
        }
        replies
    }

    fn shows(&self, namespace: &str) -> bool {
        let wanted = &self.request.namespace;
        (wanted.is_empty() || wanted == namespace) && self.caller.views(namespace)
    }

    /// Returns the sizes of the parts of a record, as its node has just reported them.
    fn parts(&self, state: &State, key: &DataKey) -> Option<&wire::InventoryItem> {
        let answers = self.answers.as_ref()?;
        let answer = match key.place {
            Place::Node(node) => answers.get(&node)?,
            Place::Shared => {
                let mut listing = answers.iter().filter(|(_, answer)| answer.lists_claims);
                listing.find(|(node, _)| state.shares_claims(**node))?.1
            }
        };
        let name = Some(wire_name(key));
        answer.items.iter().find(|item| item.data == name)
    }

    /// Describes those of the jobs that wait for a node which the caller may see.
    fn held(&self, state: &State, jobs: Option<&Vec<JobId>>) -> wire::HeldJobs {
        let keys = jobs.into_iter().flatten().filter_map(|id| state.job_key(*id));
        let keys = Vec::from_iter(keys.filter(|key| self.shows(key.namespace.as_str())));
        let first = keys.iter().take(MAX_HELD_NAMES);
        wire::HeldJobs {
            count: keys.len() as u64,
            names: first.map(|key| format!("{}/{}", key.namespace, key.name)).collect(),
        }
    }

    fn disk(&self, id: NodeId, node: &Node, shows_size: bool) -> wire::NodeDisk {
        let problem = match self.answers.as_ref().map(|answers| answers.get(&id)) {
            _ if !node.phase.is_ready() => "it is unreachable",
            Some(None) => "its agent has not answered",
            _ => "",
        };
        let answer =
            if shows_size { self.answers.as_ref().and_then(|all| all.get(&id)) } else { None };
        wire::NodeDisk {
            name: node.name.to_string(),
            problem: problem.into(),
            capacity: answer.map(|answer| answer.capacity),
            available: answer.map(|answer| answer.available),
            held_jobs: None,
            release: Release::of_version(&node.version).to_string(),
        }
    }
}

fn item(state: &State, key: &DataKey, record: &DataRecord) -> wire::DataItem {
    let is_unreachable = matches!(key.place, Place::Node(id)
        if state.node(id).is_some_and(|node| !node.phase.is_ready()));
    let item_state = match record.phase {
        _ if state.is_on_removed_node(key) => ItemState::Missing,
        DataPhase::Missing => ItemState::Missing,
        DataPhase::Moving { .. } => ItemState::Moving,
        DataPhase::Discarded => ItemState::Deleting,
        _ if is_unreachable => ItemState::Unreachable,
        _ => ItemState::Present,
    };
    let (target, copied) = match record.phase {
        DataPhase::Moving { to, copied, .. } => (state.node(to), copied),
        DataPhase::Copied { to } => (state.node(to), 0),
        _ => (None, 0),
    };

    let is_local =
        matches!(key.place, Place::Node(id) if state.place_of(key.kind, id) == key.place);
    let has_twin = matches!(record.phase, DataPhase::Copied { .. }) && target.is_some();
    // An empty claim still ties its jobs to the node.
    let is_only_copy = key.is_movable()
        && !state.moves_with_outputs(key)
        && is_local
        && (record.has_files() || record.role == DataRole::Primary)
        && !matches!(item_state, ItemState::Missing | ItemState::Deleting)
        && !has_twin;
    let is_primary =
        |other: &DataRecord| other.role < record.role && other.phase != DataPhase::Discarded;

    let job = state.job_of_data(key).and_then(|id| state.job_key(id));
    let is_sum = matches!(key.kind, DataKind::Logs | DataKind::Folders);
    let is_of_earlier_runs =
        job.is_some_and(|job| job.is_earlier_run()) || is_sum && key.name == DataKey::EARLIER_RUNS;
    let label = match job {
        Some(job) => job.name.to_string(),
        None if key.kind == DataKind::Home && !key.namespace.is_empty() => String::new(),
        None => key.name.clone(),
    };

    wire::DataItem {
        data: Some(wire_name(key)),
        label,
        node: record.node.clone(),
        owner: record.owner.as_ref().map(ToString::to_string).unwrap_or_default(),
        bytes: record.bytes,
        output_bytes: 0,
        replaced_bytes: None,
        state: item_state.into(),
        is_only_copy,
        is_of_earlier_runs,
        is_secondary: key.kind == DataKind::Claim
            && state.copies_of(key).any(|(_, other)| is_primary(other)),
        target: target.map(|node| node.name.to_string()).unwrap_or_default(),
        copied,
        last_error: record.last_error.clone().unwrap_or_default(),
    }
}

pub(super) async fn start_move(
    context: &ApiContext,
    caller: &Caller,
    request: wire::MoveDataRequest,
) -> Result<wire::MoveDataReply, Status> {
    let data = authorize(caller, request.data, "move data")?;
    if data.kind != DataKind::Claim {
        caller.require(AccessRole::Admin, None, "move other data than claims")?;
    }

    let find = |state: &State| {
        let copies = find_copies(state, &data, std::slice::from_ref(&request.node));
        // A removed node may have had the same name.
        let key = copies.into_iter().next_back().ok_or_else(|| Reason::DataRefused {
            data: format!("{} on {}", state.describe_data(&data), request.node),
            reason: DataRefusal::NotFound,
        })?;
        Ok((targets(state, &request.node, &request.targets)?, key))
    };
    let found = context.read(find).await?;
    let (targets, key) = found.map_err(|reason| status_of(&DriverError::Rejected(reason)))?;
    let targets = context.read(|state| of_same_release(state, &request.node, targets)).await??;
    submit(context, &[], DataCommand::StartMove { key: key.clone(), targets }).await?;

    let reply = context.driver.read_applied(|state| {
        let record = state.tables().data.get(&key)?;
        let target = item(state, &key, record).target;
        Some(wire::MoveDataReply { target, is_nested: state.is_being_nested(&key) })
    });
    Ok(reply.unwrap_or_default())
}

/// Leaves out the nodes that cannot read what `source` sends, and refuses if no other can take it.
fn of_same_release(
    state: &State,
    source: &str,
    mut targets: Vec<NodeId>,
) -> Result<Vec<NodeId>, Status> {
    let Some(from) = state.node_id(source).and_then(|id| state.node(id)) else {
        return Ok(targets);
    };
    let release = |node: &Node| Release::of_version(&node.version);
    let mut nodes = targets.iter().filter_map(|id| state.node(*id));
    let is_open =
        |node: &Node| node.phase.is_ready() && node.cordoned.is_none() && node.name != from.name;
    if nodes.clone().all(|node| !is_open(node) || release(node) != release(from))
        && let Some(to) = nodes.find(|node| is_open(node))
    {
        let older = if release(from) < release(to) { from } else { to };
        let message = format!(
            "nodes {source} and {} run different versions of Muster, so no files can move between \
             them; upgrade the agent of {} in place, which keeps its files and its jobs",
            to.name, older.name
        );
        return Err(with_code(Code::FailedPrecondition, ErrorCode::DATA_REFUSED, message));
    }
    targets.retain(|id| state.node(*id).is_some_and(|node| release(node) == release(from)));
    Ok(targets)
}

/// Orders the named nodes, or all, so that those come first on which the same jobs can run.
fn targets(state: &State, source: &str, names: &[String]) -> Result<Vec<NodeId>, Reason> {
    let find = |name: &String| {
        state.node_id(name).ok_or_else(|| Reason::NodeNotFound { node: name.clone() })
    };
    let mut targets: Vec<NodeId> = names.iter().map(find).collect::<Result<_, _>>()?;
    if names.is_empty() {
        targets.extend(state.tables().nodes.iter().map(|(id, _)| *id));
    }

    let gpus = |id| state.node(id).map(|node| node.capacity.get(&ResourceName::nvidia_gpu()));
    let needed = state.node_id(source).and_then(gpus);
    let is_tainted = |id| state.node(id).is_some_and(|node| !node.taints.is_empty());
    targets.sort_by_key(|id| (is_tainted(*id), gpus(*id) < needed));
    Ok(targets)
}

pub(super) async fn delete(
    context: &ApiContext,
    caller: &Caller,
    request: wire::DeleteDataRequest,
) -> Result<wire::DeleteDataReply, Status> {
    let data = authorize(caller, request.data, "delete data")?;
    audit::detail(&request.nodes.join(","));
    let keys = context.read(|state| find_copies(state, &data, &request.nodes)).await?;
    submit(context, &request.request_id, DataCommand::Delete(keys)).await?;
    Ok(wire::DeleteDataReply {})
}

/// Requires an editor of the data's namespace, or an admin for data that belongs to none. Returns
/// its key, whose place has no meaning.
fn authorize(
    caller: &Caller,
    data: Option<wire::DataName>,
    operation: &str,
) -> Result<DataKey, Status> {
    let wire::DataName { kind, namespace, name } = data.unwrap_or_default();
    audit::object(&kind, &namespace, &name);
    match Namespace::new(namespace.as_str()) {
        Ok(namespace) => caller.require(AccessRole::Editor, Some(&namespace), operation)?,
        Err(_) => caller.require(AccessRole::Admin, None, operation)?,
    }
    let unknown = || Status::invalid_argument(format!("{kind:?} is no kind of data"));
    let kind = DataKind::named(&kind).ok_or_else(unknown)?;
    Ok(DataKey { kind, namespace, name, place: Place::Shared })
}

fn find_copies(state: &State, data: &DataKey, nodes: &[String]) -> Vec<DataKey> {
    let copies = state.copies_of(data).filter(|(_, record)| nodes.contains(&record.node));
    copies.map(|(key, _)| key.clone()).collect()
}

async fn submit(context: &ApiContext, request: &[u8], command: DataCommand) -> Result<(), Status> {
    let body = Body::Data(Box::new(command));
    let result = context.driver.submit(apply::request_id(request)?, body).await;
    result.map(|_| ()).map_err(|error| status_of(&error))
}
