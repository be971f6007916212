//! Keeps two copies of each version on the nodes, and deletes those of removed versions.
//!
//! Each round starts from what the nodes report, so a new leader needs no record of the last one.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_controllers::model_versions::Model;
use muster_driver::{Driver, DriverError};
use muster_kinds::ResourceStatus as _;
use muster_kinds::models::{CopyState, DATA_SETS, DataSetStatus, NodeCopy};
use muster_model::{NodeId, Uid};
use muster_proto::v1::{DataSetId, DataSetOrders};
use muster_sessions::AgentCalls;
use muster_state::{Body, PutStatus, State};
use tokio::time::{Instant, MissedTickBehavior};

use super::plan::{Holder, assign};
use super::{Survey, nodes, order, survey, takes_copies};

/// How often the leader looks for changed data sets and nodes, and the pause after such a change.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pauses between rounds double up to this while a copy is under way,
const MAX_BUSY_PAUSE: Duration = Duration::from_secs(2);
/// and up to this otherwise.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// How long a removed version is remembered for nodes that are away. They let it expire later.
const REMOVAL_MEMORY: Duration = Duration::from_secs(7 * 86_400);
/// The limit for the copies of a version in a status.
const MAX_COPIES_SHOWN: usize = 4;

/// What the assignment depends on.
#[derive(Default, PartialEq)]
struct Inputs {
    generations: Vec<(Uid, u64)>,
    nodes: Vec<(NodeId, bool)>,
}

impl Inputs {
    fn of(state: &State) -> Self {
        let sets = state.objects_of(DATA_SETS).map(|(_, set)| (set.uid.clone(), set.generation));
        let generations: Vec<_> = sets.collect();
        if generations.is_empty() {
            return Self::default();
        }
        Self { generations, nodes: nodes(state).map(|(id, it)| (id, takes_copies(it))).collect() }
    }
}

struct Keeper {
    driver: Driver,
    calls: Arc<AgentCalls>,
    /// When each version was last seen in the state.
    seen: HashMap<DataSetId, Instant>,
}

/// Assigns copies to nodes while this member leads, until the driver stops.
pub(crate) async fn keep_copies(
    driver: Driver,
    calls: Arc<AgentCalls>,
) -> Result<Infallible, DriverError> {
    let mut keeper = Keeper { driver, calls, seen: HashMap::new() };
    let mut inputs = Inputs::default();
    let mut pause = MAX_PAUSE;
    let mut last_round = Instant::now();
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let now = ticks.tick().await;
        keeper.driver.leads().await?;
        let current = keeper.driver.read_applied(Inputs::of);
        if current == inputs && now < last_round + pause {
            continue;
        }

        let limit = if keeper.round().await { MAX_PAUSE } else { MAX_BUSY_PAUSE };
        pause = if current == inputs { limit.min(pause * 2) } else { POLL_INTERVAL };
        inputs = current;
        last_round = now;
    }
}

fn versions_of(set: &Model) -> impl Iterator<Item = (DataSetId, u64)> {
    set.spec.versions.iter().map(|version| {
        let id = DataSetId {
            namespace: set.key.namespace.clone(),
            name: set.key.name.clone(),
            digest: version.digest.clone(),
        };
        (id, version.bytes)
    })
}

fn holders(state: &State, survey: Survey) -> Vec<Holder> {
    let takes = |node| state.node(node).is_some_and(takes_copies);
    survey.into_iter().map(|(node, answer)| Holder::new(node, takes(node), answer)).collect()
}

impl Keeper {
    /// Returns whether nothing is under way.
    async fn round(&mut self) -> bool {
        // A leader with an outdated state would take later versions for removed ones.
        let Ok(state) = self.driver.snapshot().await else { return false };
        let sets = state.objects_of(DATA_SETS).map(|(key, set)| Model::parse(key, set));
        let sets: Vec<Model> = match sets.collect() {
            Ok(sets) => sets,
            Err(error) => {
                tracing::warn!(%error, "the copies of data sets are left as they are");
                return true;
            }
        };

        let mut found = survey(&self.calls, &state, None).await;
        let orders = self.plan(&sets, holders(&state, found.clone()));
        found.extend(order(&self.calls, orders).await);

        let holders = holders(&state, found);
        let mut copies = holders.iter().flat_map(|holder| holder.copies.values());
        let mut is_settled = copies.all(|copy| copy.is_complete || !copy.is_kept);
        for set in &sets {
            is_settled &= self.record(&state, set, &holders).await;
        }
        is_settled
    }

    fn plan(
        &mut self,
        sets: &[Model],
        mut holders: Vec<Holder>,
    ) -> BTreeMap<NodeId, DataSetOrders> {
        let mut current = HashSet::new();
        for (id, bytes) in sets.iter().flat_map(versions_of) {
            if current.insert(id.clone()) {
                assign(&mut holders, &id, bytes);
                self.seen.insert(id, Instant::now());
            }
        }
        self.seen.retain(|_, time| time.elapsed() < REMOVAL_MEMORY);

        let mut all = BTreeMap::new();
        for Holder { node, copies, mut orders, .. } in holders {
            let unused = copies.into_keys().filter(|id| !current.contains(id));
            (orders.remove, orders.expire) = unused.partition(|id| self.seen.contains_key(id));
            if orders != DataSetOrders::default() {
                all.insert(node, orders);
            }
        }
        all
    }

    /// Writes the status of a data set if it has changed. Returns whether it is up to date.
    async fn record(&self, state: &State, set: &Model, holders: &[Holder]) -> bool {
        let objects = &state.tables().objects;
        let stored = objects.get(&set.key).and_then(|object| object.status.as_deref());
        // The nodes' answers rebuild a status that cannot be read.
        let before = DataSetStatus::read(&set.key, stored).unwrap_or_default();

        let mut status = DataSetStatus { last_number: set.spec.last_number, ..Default::default() };
        for (id, _) in versions_of(set) {
            let earlier = before.nodes.get(&id.digest).map_or(&[][..], Vec::as_slice);
            let copies = describe(state, &id, holders, earlier);
            status.nodes.insert(id.digest, copies);
        }

        match objects.version(&set.key) {
            Some(based_on) if status != before => {
                let status = serde_json::json!(status).to_string();
                let put = PutStatus { key: set.key.clone(), based_on, status };
                self.driver.submit(None, Body::PutStatus(put)).await.is_ok()
            }
            _ => true,
        }
    }
}

/// Returns the kept copies of a version. While too few are complete, it includes those that fail,
/// and those of `earlier` whose nodes are away.
fn describe(
    state: &State,
    id: &DataSetId,
    holders: &[Holder],
    earlier: &[NodeCopy],
) -> Vec<NodeCopy> {
    let mut copies = Vec::new();
    for holder in holders {
        let Some((copy, node)) = holder.copies.get(id).zip(state.node(holder.node)) else {
            continue;
        };
        let state = match (copy.is_kept, copy.is_complete) {
            (true, true) => CopyState::Complete,
            (true, false) => CopyState::Copying,
            (false, _) if copy.error.is_empty() => continue,
            (false, _) => CopyState::Failed,
        };
        copies.push(NodeCopy { node: node.name.to_string(), state, message: copy.error.clone() });
    }

    for NodeCopy { node, .. } in earlier {
        if state.node_id(node).is_some_and(|id| holders.iter().all(|holder| holder.node != id)) {
            let message = "the node does not answer".to_owned();
            copies.push(NodeCopy { node: node.clone(), state: CopyState::Failed, message });
        }
    }

    let count = |state| copies.iter().filter(|copy| copy.state == state).count();
    if count(CopyState::Complete) >= muster_kinds::models::KEPT_COPIES {
        copies.retain(|copy| copy.state != CopyState::Failed);
    }
    copies.sort_by_key(|copy| (copy.state == CopyState::Failed, copy.node.clone()));
    copies.truncate(MAX_COPIES_SHOWN);
    copies
}
