//! Keeps the records of the nodes' data up to date, and carries out the moves and deletions that
//! they ask for. Everything follows from the state, so a new leader continues where the old one
//! has stopped.

mod inventories;
mod moves;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_driver::{Driver, DriverError};
use muster_model::NodeId;
use muster_model::data::DataKind;
use muster_proto::v1 as wire;
use muster_sessions::{AgentCalls, Hub};
use muster_state::{Body, DataCommand, DataKey, DataPhase, Place, State};
use tokio::time::Instant;

pub(crate) use self::inventories::{Purpose, take_inventories};
pub(crate) use self::moves::run_moves;

/// How often all nodes are asked for their data.
const INVENTORY_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after asking the nodes for which something waits.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// What is needed to talk to the agents about their data.
#[derive(Debug, Clone)]
pub(crate) struct DataContext {
    pub(crate) driver: Driver,
    pub(crate) hub: Arc<Hub>,
    pub(crate) calls: Arc<AgentCalls>,
    pub(crate) pipeline_root: String,
    /// This member's data directory.
    pub(crate) directory: PathBuf,
}

impl DataContext {
    async fn submit(&self, command: DataCommand) -> Result<(), DriverError> {
        self.driver.submit(None, Body::Data(Box::new(command))).await.map(|_| ())
    }

    /// The nodes that can answer questions about their data now.
    pub(crate) fn answering_nodes(&self, state: &State) -> BTreeSet<NodeId> {
        let mut nodes = self.hub.connected();
        nodes.retain(|id| state.node(*id).is_some());
        nodes
    }

    /// Waits until the nodes or the records of data differ from those of `seen`.
    async fn changed(&self, seen: &State) -> Result<(), DriverError> {
        let old = seen.tables();
        let mut states = self.driver.states();
        let differs = |state: &Arc<State>| {
            let new = state.tables();
            new.data.changed_since(&old.data).next().is_some()
                || new.nodes.changed_since(&old.nodes).next().is_some()
        };
        states.wait_for(differs).await.map(|_| ()).or(Err(DriverError::Stopping))
    }
}

/// Takes inventories whenever this member leads: of all nodes at intervals, and at once of those
/// that have never been listed or have something to delete.
pub(crate) async fn keep_records(context: DataContext) -> Result<Infallible, DriverError> {
    let mut next_round = Instant::now() + INVENTORY_INTERVAL;
    loop {
        context.driver.leads().await?;
        // An outdated state could name files to delete that have been created again since.
        let Ok(state) = context.driver.snapshot().await else {
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        };

        let answering = context.answering_nodes(&state);
        let discards = discards(&state, &answering);
        let ready = state.tables().nodes.iter();
        let ready = ready.filter(|(_, node)| node.phase.is_ready());
        let mut due: BTreeSet<NodeId> = ready
            .map(|(id, _)| *id)
            .filter(|id| state.tables().storages.get(id).is_none() || discards.contains_key(id))
            .collect();

        // The round comes first, so that a node which never answers does not put it off for ever.
        if next_round <= Instant::now() {
            take_inventories(&context, state, answering, Purpose::Routine).await;
            next_round = Instant::now() + INVENTORY_INTERVAL;
        } else if !due.is_empty() {
            due.retain(|id| answering.contains(id));
            take_inventories(&context, state, due, Purpose::Urgent(discards)).await;
            tokio::time::sleep(RETRY_INTERVAL).await;
        } else if let Ok(changed) =
            tokio::time::timeout_at(next_round, context.changed(&state)).await
        {
            changed?;
        }
    }
}

/// Returns the directories that each node has to delete.
fn discards(state: &State, answering: &BTreeSet<NodeId>) -> BTreeMap<NodeId, Vec<DataKey>> {
    let mut discards: BTreeMap<NodeId, Vec<DataKey>> = BTreeMap::new();
    for (key, record) in state.tables().data.iter() {
        if record.phase != DataPhase::Discarded {
            continue;
        }
        let node = match key.place {
            Place::Node(node) => Some(node),
            Place::Shared => answering.iter().copied().find(|id| state.shares_claims(*id)),
        };
        // A node that has turned out to share its claims would delete those of all nodes.
        if let Some(node) = node.filter(|node| state.place_of(key.kind, *node) == key.place) {
            if state.user_of_data(key).is_none() {
                discards.entry(node).or_default().push(key.clone());
            } else if key.kind != DataKind::Claim {
                // The inventory cancels the deletion.
                discards.entry(node).or_default();
            }
        }
    }
    discards
}

pub(crate) fn wire_name(key: &DataKey) -> wire::DataName {
    let DataKey { kind, namespace, name, .. } = key.clone();
    wire::DataName { kind: kind.to_string(), namespace, name }
}
